#!/usr/bin/env bash
# Builds and runs the tests, after installing the Debian packages that they use if it is run as root.
#
#   scripts/test.sh             all tests
#   scripts/test.sh --long      the same with large simulations, then the sandbox tests on two other kernels
#   scripts/test.sh ARG...      `cargo test ARG...` in the same build, such as `--test real cron::`
#
# A test that cannot run here appends a line to the file that NARUN_TEST_SKIPS names; these lines are printed at the end.
# In CI (CI=true) a missing program or privilege is a failure.

set -euo pipefail
cd "$(dirname "$0")/.."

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
    "strings binutils"
    "systemd-notify systemd"
    "tmux tmux"
    "top procps"
    "umoci umoci"
    "unbound unbound"
    "vi vim-tiny"
    "xz xz-utils"
)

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
    apt-get install -y -qq --no-install-recommends "$@" >/dev/null ||
        { apt-get update -qq && apt-get install -y -qq --no-install-recommends "$@" >/dev/null; } || return
    # The tests start their own servers. Those that the packages have just started are not wanted.
    if [[ -d /run/systemd/system ]]; then
        local package
        for package in "$@"; do
            case $package in
            redis-server | caddy | prometheus | haproxy | unbound | docker-registry | postgresql) systemctl disable --now "$package" >&2 ;;
            nginx-light) systemctl disable --now nginx >&2 ;;
            esac
        done
    fi
}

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

# from_conda PROGRAM PACKAGE: installs a program that Debian does not have. It uses the libraries and tools of the host.
from_conda() {
    local prefix
    prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}/$2")
    PATH=$PATH:$prefix/bin
    if ! command -v "$1" >/dev/null && command -v micromamba >/dev/null; then
        micromamba create -y -q -p "$prefix" -c conda-forge --no-deps "$2" >&2 || echo "test: the test with $2 will be skipped" >&2
    fi
}

from_conda tofu opentofu
from_conda gitea gitea
from_conda grpcurl grpcurl
from_conda minio minio-server
from_conda rclone rclone
from_conda etcd etcd
from_conda kube-apiserver kubernetes-server
from_conda kubectl kubernetes-client
from_conda helm kubernetes-helm
from_conda docker-compose docker-compose

# Receivers of OTLP and of signed webhooks.
export PYTHONPATH
PYTHONPATH=$(realpath -m "${CARGO_TARGET_DIR:-target}/receivers")
if [[ ! -d $PYTHONPATH/rotel ]]; then
    python3 -m pip install -q --target "$PYTHONPATH" opentelemetry-proto==1.46.2 rotel==0.0.1a15 standardwebhooks==1.4.2 >&2 ||
        echo "test: the tests of OTLP will be skipped" >&2
fi

# What drives the browser.
if command -v npm >/dev/null && [[ ! -d tests/page/node_modules ]]; then
    npm ci --prefix tests/page --no-audit --no-fund >&2 || echo "test: the tests of the web UI will be skipped" >&2
fi

NARUN_TEST_SKIPS=$(mktemp)
outputs=$(mktemp -d)
# The process groups of tests that run beside others.
beside=()
export NARUN_TEST_SKIPS
# Property tests try the same cases each time, so that a change is judged by what it changes. Another number tries others.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}

# shellcheck disable=SC2317 # called by the trap
cleanup() {
    local group
    for group in "${beside[@]}"; do
        kill -- "-$group" 2>/dev/null || true
    done
    rm -rf "$NARUN_TEST_SKIPS" "$outputs"
}
trap cleanup EXIT
trap 'exit 130' INT TERM

# Released versions, for the upgrade tests. They are skipped without them.
if [[ -z ${NARUN_TEST_RELEASES-} && -d ../shared/releases ]]; then
    NARUN_TEST_RELEASES=$(realpath ../shared/releases)
    export NARUN_TEST_RELEASES
fi

cargo_test=(cargo test --locked --profile suite --workspace --no-fail-fast)

# start NAME NICENESS ARG...: runs the integration test NAME in the background.
start() {
    local program
    program=$(sed -n "s|^ *Executable .*(\(.*/$1-[0-9a-f]*\))|\1|p" "$outputs/build")
    set -m
    nice -n "$2" "$program" "${@:3}" </dev/null >"$outputs/$1" 2>&1 &
    beside+=($!)
    set +m
}

# The compiler finishes before any test starts. The test programs are then run directly, because cargo would compile some
# crates again, with other features, for a selection of them. Tests with real processes mostly wait, so several run per
# core. The unit tests have a lower priority, and the simulator, which no real clock affects, has the lowest.
all_tests() {
    local status=0 group program programs
    "${cargo_test[@]}" --no-run --color never 2>&1 | tee "$outputs/build" || return
    start real 0 --test-threads=$((2 * $(nproc)))
    start netsim 10
    mapfile -t programs < <(sed -n 's|^ *Executable unittests .*(\(.*\))|\1|p' "$outputs/build")
    for program in "${programs[@]}"; do
        echo "test: running $program"
        nice -n 5 "$program" || status=$?
    done
    echo "test: waiting for the simulator and the tests with real processes"
    for group in "${beside[@]}"; do
        wait "$group" || status=$?
    done
    beside=()
    cat "$outputs/real" "$outputs/netsim"
    return "$status"
}

# Every quarter of an hour of every calendar, clusters of 200 nodes, 20,000 slots under overlapping faults, and eight hours
# of cluster time under lasting faults. Virtual machines need root.
long_tests() {
    NARUN_CALENDARS=all NARUN_SIM_NODES=200 NARUN_SIM_SEEDS=200 NARUN_SIM_SLOTS=20000 NARUN_SIM_HOURS=8 \
        NARUN_TRIAL_SLOTS=14000 all_tests &&
        scripts/vm.sh setup && scripts/vm-tests.sh
}

status=0
case ${1-} in
"") all_tests || status=$? ;;
--long) long_tests || status=$? ;;
*) "${cargo_test[@]}" "$@" || status=$? ;;
esac

if [[ -s $NARUN_TEST_SKIPS ]]; then
    echo
    echo "test: $(wc -l <"$NARUN_TEST_SKIPS") skipped:"
    sort "$NARUN_TEST_SKIPS"
fi
exit "$status"
