#!/usr/bin/env bash
# Measures the start of a program whose image is on the node, against `runc run`, and the memory that each instance
# costs. Prints one JSON object per line. Takes about a minute on an idle machine. Needs root, and installs runc from
# Debian.
#
# NARUN names the binary of narun; without it the release build is made first.

set -euo pipefail
cd "$(dirname "$0")/.."

[[ $EUID == 0 ]] || {
    echo "containers.sh: network namespaces require root" >&2
    exit 1
}

. benches/binary.sh
if ! hash ip runc busybox 2>/dev/null || ! /usr/bin/python3 -c 'import cbor2' 2>/dev/null; then
    apt-get update -qq >&2
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
        busybox-static iproute2 python3-cbor2 runc >&2
fi

folder=$(mktemp -d -t narun-containers-XXXXXX)
trap 'rm -rf "$folder"' EXIT
mkdir -p "$folder/rootfs/bin"
cc -O2 -static -o "$folder/rootfs/bin/stamp" benches/instances/stamp.c
cp "$(command -v busybox)" "$folder/rootfs/bin/sleep"
# The instances' networks are created in a network namespace that has only loopback.
unshare --net -- sh -c 'ip link set lo up && exec "$@"' sh \
    /usr/bin/python3 -B benches/containers/start.py "$(readlink -f "$narun")" "$folder" "$@"
