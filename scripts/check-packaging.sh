#!/usr/bin/env bash
# Checks the cloud-init file, the Helm chart and the release workflow, each with its own tool, and skips those whose
# tool is not installed. As root on Debian, it unpacks cloud-init without installing it. With `image`, it instead builds
# the container image from target/package and runs a cluster of two in it, which needs root, buildah and mmdebstrap.
# Debian's mirror is the only server that this contacts.
#
#   scripts/check-packaging.sh [image]

set -euo pipefail
cd "$(dirname "$0")/.."

has() {
    command -v "$1" >/dev/null && return
    [[ -z ${CI-} ]] || { echo "$1 is not installed" && exit 1; }
    echo "skipped: $1 is not installed" && return 1
}

# Installing cloud-init would enable services that reconfigure the host at its next boot.
check_cloud_init() {
    local check=(schema --config-file packaging/cloud-init.yaml) packages package
    if ((EUID != 0)) || ! command -v apt-get >/dev/null; then
        ! has cloud-init || cloud-init "${check[@]}"
        return
    fi
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    # Where apt has the right to write.
    chown _apt "$work"
    mapfile -t packages < <(apt-get install --simulate --no-install-recommends cloud-init |
        awk '$1 == "Inst" && $2 ~ /^python3-/ { print $2 }')
    (cd "$work" && apt-get download -qq cloud-init "${packages[@]}")
    for package in "$work"/*.deb; do
        dpkg -x "$package" "$work/root"
    done
    PYTHONPATH=$work/root/usr/lib/python3/dist-packages unshare --net \
        /usr/bin/python3 "$work/root/usr/bin/cloud-init" "${check[@]}"
}

check_files() {
    local version
    version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
    grep -qx "appVersion: \"$version\"" packaging/helm/narun/Chart.yaml ||
        { echo "the chart's appVersion is not $version" && exit 1; }
    check_cloud_init
    ! has shellcheck || sed -n 's/^      //p' packaging/cloud-init.yaml | shellcheck -
    ! has helm || helm lint --strict --set image.repository=narun packaging/helm/narun
    ! has actionlint || actionlint .github/workflows/release.yml
}

check_image() {
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    local buildah=(buildah --root "$work/store" --runroot "$work/run" --storage-driver vfs) container
    export BUILDAH_ISOLATION=chroot
    mmdebstrap --quiet --variant=apt bookworm "$work/base.tar"
    container=$("${buildah[@]}" from scratch)
    "${buildah[@]}" add --quiet "$container" "$work/base.tar" /
    "${buildah[@]}" commit --quiet --rm "$container" localhost/base
    "${buildah[@]}" build --pull-never --format docker --build-arg BASE=localhost/base -t localhost/narun \
        -f packaging/container/Containerfile --build-context "packages=${CARGO_TARGET_DIR:-target}/package" packaging/container
    container=$("${buildah[@]}" from --pull-never localhost/narun)
    # `buildah run` would need a runtime, or use chroot(2), in which a keeper cannot make its mounts private.
    # shellcheck disable=SC2016  # The inner shells expand them.
    unshare --net --mount --pid --fork --kill-child sh -ec '
        ip link set lo up
        mount --bind "$0" "$0" && cd "$0"
        mount -t proc proc proc && mount --rbind /dev dev
        pivot_root . mnt && cd /
        exec "$@"' "$("${buildah[@]}" mount "$container")" timeout 120 sh -exc '
            export NARUN_TICKET_FILE=/tmp/ticket
            NARUN_FOUNDER=true tini -s -- narun-node --name a --listen 127.0.0.1:0 --http off >/dev/null &
            NARUN_DATA_DIR=/tmp/b tini -s -- narun-node --name b --listen 127.0.0.1:0 --http off &
            until narun ticket create >/tmp/new; do sleep 1; done
            mv /tmp/new /tmp/ticket
            until [ -e /tmp/b/is-member ] && narun status --data-dir /tmp/b; do sleep 1; done
            [ "$(narun job run --node b -- printenv NARUN_NODE_ID)" = b ]
            narun stop --data-dir /tmp/b && narun stop && wait'
}

case ${1-} in
'') check_files ;;
image) check_image ;;
*) sed -n '2,/^$/s/^# \{0,1\}//p' "$0" >&2 && exit 2 ;;
esac
