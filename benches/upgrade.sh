#!/usr/bin/env bash
# Measures `narun upgrade` on ten nodes while they serve requests and fire a schedule each every second: its duration,
# failed requests, and missed or doubled slots. Prints one JSON object, and takes about two minutes. Requires root for
# a network namespace.
#
#   benches/upgrade.sh
#
# NARUN names the binary; without it, the release build is made first. NODES is the size of the cluster (10), and RATE
# the number of requests per second (500).

set -euo pipefail
cd "$(dirname "$0")/.."

. benches/binary.sh

folder=$(mktemp -d -t narun-upgrade-XXXXXX)
trap 'rm -rf "$folder"' EXIT
cc -O2 -static -o "$folder/stamp" benches/cron/stamp.c
strip -o "$folder/new" "$narun"
tests/set-version.sh "$folder/new" 90.0.0
# The namespaces end with this command, and so does every process in them.
unshare --net --mount --pid --mount-proc --fork --kill-child -- sh -c 'ip link set lo up && exec "$@"' sh \
    python3 -B benches/upgrade/rolling.py "$(readlink -f "$narun")" "$folder" "${NODES:-10}" "${RATE:-500}"
