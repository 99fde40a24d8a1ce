# shellcheck shell=bash
# The third-party programs that the tests of `scripts/test.sh --all` run. Sourcing this file finds those that are installed;
# `install_programs` installs the others. Only root installs Debian's packages. The rest goes into the checkout.

# The programs that tests run, and the packages that have them. Nobody here wrote them: that is why they are used.
programs=(
    "buildah buildah"
    "busybox busybox-static"
    "caddy caddy"
    "cc gcc libc6-dev"
    "chromium chromium"
    "curl curl"
    "dig bind9-dnsutils"
    "docker-registry docker-registry"
    "git git"
    "git-lfs git-lfs"
    "h2load nghttp2-client"
    "haproxy haproxy"
    "htpasswd apache2-utils"
    "ip iproute2"
    "minisign minisign"
    "nft nftables"
    "nginx nginx-light"
    "node nodejs"
    "npm npm"
    "openssl openssl"
    "pebble pebble"
    "prometheus prometheus"
    "python3 python3"
    "redis-server redis-server"
    "setpriv util-linux"
    "skopeo skopeo"
    "sqlite3 sqlite3"
    "ssh openssh-client"
    "sshd openssh-server"
    "strings binutils"
    "sudo sudo"
    "systemd-notify systemd"
    "tmux tmux"
    "top procps"
    "umoci umoci"
    "unbound unbound"
    "vi vim-tiny"
    "xz xz-utils"
)

# The programs that Debian does not have. They use the libraries and tools of the host.
declare -A conda_packages=(
    [docker-compose]=docker-compose
    [etcd]=etcd
    [gitea]=gitea
    [grpcurl]=grpcurl
    [helm]=kubernetes-helm
    [kube-apiserver]=kubernetes-server
    [kubectl]=kubernetes-client
    [minio]=minio-server
    [rclone]=rclone
    [tofu]=opentofu
)

installed=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export PYTHONPATH=$installed/receivers
for package in "${conda_packages[@]}"; do
    PATH=$PATH:$installed/$package/bin
done

# Released versions, for the upgrade tests. They are skipped without them.
if [[ -z ${NARUN_TEST_RELEASES-} && -d ../shared/releases ]]; then
    NARUN_TEST_RELEASES=$(realpath ../shared/releases)
    export NARUN_TEST_RELEASES
fi

missing_packages() {
    local entry program packages
    for entry in "${programs[@]}"; do
        read -r program packages <<<"$entry"
        command -v "$program" >/dev/null || tr ' ' '\n' <<<"$packages"
    done
    /usr/bin/python3 -c 'import yaml' 2>/dev/null || echo python3-yaml
    /usr/bin/python3 -c 'import aiosmtpd' 2>/dev/null || echo python3-aiosmtpd
    compgen -G '/usr/lib/postgresql/*/bin/pgbench' >/dev/null || echo postgresql
}

install_packages() {
    echo "test: installing $*" >&2
    export DEBIAN_FRONTEND=noninteractive
    # The tests start their own servers. Those of the packages must start neither now nor at the next boot.
    (
        policy=/usr/sbin/policy-rc.d
        if [[ ! -e $policy ]]; then
            trap 'rm "$policy"' EXIT
            printf '#!/bin/sh\nexit 101\n' >"$policy" && chmod +x "$policy"
        fi
        apt-get install -y -qq --no-install-recommends "$@" >/dev/null ||
            { apt-get update -qq && apt-get install -y -qq --no-install-recommends "$@" >/dev/null; }
    ) || return
    if [[ -d /run/systemd/system ]]; then
        local package
        for package in "$@"; do
            case $package in
            redis-server | caddy | prometheus | haproxy | unbound | docker-registry | postgresql) systemctl disable --now "$package" >&2 ;;
            openssh-server) systemctl disable --now ssh >&2 ;;
            nginx-light) systemctl disable --now nginx >&2 ;;
            esac
        done
    fi
}

from_debian() {
    local missing
    mapfile -t missing < <(missing_packages)
    if ((${#missing[@]} > 0)) && [[ $EUID == 0 ]] && command -v apt-get >/dev/null; then
        install_packages "${missing[@]}" || echo "test: not all of that could be installed" >&2
        mapfile -t missing < <(missing_packages)
    fi
    if ((${#missing[@]} > 0)); then
        echo "test: the tests that use these packages will be skipped: ${missing[*]}" >&2
        echo "test: as root, \`apt-get install ${missing[*]}\`" >&2
        [[ ${CI-} != true ]] || exit 1
    fi
}

from_conda() {
    local program package
    command -v micromamba >/dev/null || return 0
    for program in "${!conda_packages[@]}"; do
        package=${conda_packages[$program]}
        command -v "$program" >/dev/null || micromamba create -y -q -p "$installed/$package" -c conda-forge --no-deps "$package" >&2 ||
            echo "test: the test with $package will be skipped" >&2
    done
}

install_programs() {
    from_debian
    from_conda
    # Receivers of OTLP and of signed webhooks.
    if [[ ! -d $PYTHONPATH/rotel ]]; then
        python3 -m pip install -q --target "$PYTHONPATH" opentelemetry-proto==1.46.2 rotel==0.0.1a15 standardwebhooks==1.4.2 >&2 ||
            echo "test: the tests of OTLP will be skipped" >&2
    fi
    # What drives the browser.
    if command -v npm >/dev/null && [[ ! -d tests/page/node_modules ]]; then
        npm ci --prefix tests/page --no-audit --no-fund >&2 || echo "test: the tests of the web UI will be skipped" >&2
    fi
}

# Docker, for tests/compose, which only `scripts/test.sh --long` runs. Its packages are unpacked into the checkout,
# because installing them would add a service that changes the host's firewall.
install_docker() {
    local downloads package packages=(docker.io containerd runc tini)
    [[ ! -d $installed/docker ]] || return 0
    install_packages iptables libdevmapper1.02.1 libseccomp2 || return
    # Since Debian 13, the client has its own package.
    [[ -z $(apt-cache madison docker-cli) ]] || packages+=(docker-cli)
    mkdir -p "$installed" && downloads=$(mktemp -d -p "$installed") || return
    (
        trap 'rm -rf "$downloads"' EXIT
        cd "$downloads" && apt-get download -qq "${packages[@]}" || exit
        for package in *.deb; do
            dpkg -x "$package" docker || exit
        done
        mv docker "$installed/docker"
    )
}
