#!/usr/bin/env bash
# Measures snapshots beside restic: the first snapshot and the restore of a large volume, the bytes stored after 1 % of
# a database's pages have changed, and the time and memory for many unchanged files. Both write to the same MinIO
# server; narun also to its own node, and restic to a directory. Prints one JSON object per line. Takes about ten
# minutes and 20 GiB of disk space. Needs root, and minio and restic in PATH (conda-forge has both).
#
#   benches/snapshots.sh [MIB [FILES]]
#
# MIB is the size of the large volume (2048), and FILES the number of small files (100000). NARUN names the binary of
# narun; without it the release build is made first.

set -euo pipefail
cd "$(dirname "$0")/.."

[[ $EUID == 0 ]] || {
    echo "snapshots.sh: network namespaces require root" >&2
    exit 1
}
hash ip minio restic

. benches/binary.sh

folder=$(mktemp -d -t narun-snapshots-XXXXXX)
trap 'rm -rf "$folder"' EXIT
# All processes end with the PID namespace, and the network has only loopback.
unshare --net --pid --mount-proc --fork --kill-child -- sh -c 'ip link set lo up && exec "$@"' sh \
    python3 -B benches/snapshots/beside_restic.py "$(readlink -f "$narun")" "$folder" "${1:-2048}" "${2:-100000}"
