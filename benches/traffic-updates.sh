#!/usr/bin/env bash
# Measures the requests that fail in updates, drains and node restarts at 5,000 requests/s, and how long requests fail
# or hang when a host dies. Prints one JSON object per line, and takes about five minutes. Requires root for network
# namespaces, and h2load, nginx and nftables.
#
#   benches/traffic-updates.sh [operations] [hosts]
#
# NARUN names the binary; without it, the release build is made first. OPERATIONS is the number of operations (100).

set -euo pipefail
cd "$(dirname "$0")/.."

[[ $EUID == 0 ]] || {
    echo "traffic-updates.sh: network namespaces require root" >&2
    exit 1
}
parts=("$@")
((${#parts[@]} > 0)) || parts=(operations hosts)

. benches/binary.sh

folder=$(mktemp -d -t narun-traffic-XXXXXX)
trap 'rm -rf "$folder"' EXIT
chmod 755 "$folder"
# The namespaces end with this command, and so does every process in them.
unshare --net --mount --pid --mount-proc --fork --kill-child -- \
    sh -c 'ip link set lo up && mount -t tmpfs none /run && mkdir /run/netns && exec "$@"' sh \
    python3 -B benches/traffic/updates.py "$(readlink -f "$narun")" "$folder" "${OPERATIONS:-100}" "${parts[@]}"
