#!/usr/bin/env bash
# Measures deploys of a folder: the time and the disk space that one changed file costs, and the requests that a broken
# update loses. Prints one JSON object per line. Takes about two minutes on an idle machine. Needs root, and installs
# rsync from Debian.
#
#   benches/releases.sh [updates] [broken] [copies]
#
# NARUN names the binary of narun; without it the release build is made first. UPLOAD=file deploys the folder with
# `--file`, which is the only way before 0.13.0.

set -euo pipefail
cd "$(dirname "$0")/.."

[[ $EUID == 0 ]] || {
    echo "releases.sh: network namespaces require root" >&2
    exit 1
}
parts=("$@")
((${#parts[@]} > 0)) || parts=(updates broken copies)

. benches/binary.sh
if ! hash ip rsync 2>/dev/null; then
    apt-get update -qq >&2
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends iproute2 rsync >&2
fi

folder=$(mktemp -d -t narun-releases-XXXXXX)
trap 'rm -rf "$folder"' EXIT
# All processes end with the PID namespace, and the network has only loopback.
unshare --net --pid --mount-proc --fork --kill-child -- sh -c 'ip link set lo up && exec "$@"' sh \
    python3 -B benches/releases/releases.py "$(readlink -f "$narun")" "$folder" --upload "${UPLOAD:-folder}" "${parts[@]}"
