#!/usr/bin/env bash
# Measures how long a snapshot freezes a busy PostgreSQL, against the time that b3sum needs to read and hash the files
# that have changed. Prints one JSON object per line. Takes about three minutes and 5 GiB of disk space. Needs root and
# cgroups, and installs postgresql and b3sum from Debian.
#
#   benches/freeze.sh [SCALE [ROUNDS]]
#
# SCALE is that of pgbench; the default, 70, makes a database of 1 GiB. NARUN names the binary of narun; without it the
# release build is made first.

set -euo pipefail
cd "$(dirname "$0")/.."

[[ $EUID == 0 ]] || {
    echo "freeze.sh: network namespaces require root" >&2
    exit 1
}

. benches/binary.sh
if ! hash ip b3sum 2>/dev/null || ! compgen -G '/usr/lib/postgresql/*/bin/pgbench' >/dev/null; then
    apt-get update -qq >&2
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends iproute2 b3sum postgresql >&2
fi

folder=$(mktemp -d -t narun-freeze-XXXXXX)
trap 'rm -rf "$folder"' EXIT
# All processes end with the PID namespace, and the network has only loopback.
unshare --net --pid --mount-proc --fork --kill-child -- sh -c 'ip link set lo up && exec "$@"' sh \
    python3 -B benches/freeze/freeze.py "$(readlink -f "$narun")" "$folder" "${1:-70}" "${2:-5}"
