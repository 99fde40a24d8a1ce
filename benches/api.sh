#!/usr/bin/env bash
# Takes the figures of the API for other hosts, with real nodes on this machine. Prints JSON, an object a line. Two minutes; leave the machine
# alone meanwhile.
#
#   benches/api.sh [services] [memory] [revocation] [authorization] [audit]
#
# NARUN names the binary of narun; without it the release build is made first.

set -euo pipefail
cd "$(dirname "$0")/.."

. benches/binary.sh
folder=$(mktemp -d -t narun-api-XXXXXX)
trap 'rm -rf "$folder"' EXIT
ulimit -n 20000
python3 -B benches/api/api.py "$(readlink -f "$narun")" "$folder" "$@"
