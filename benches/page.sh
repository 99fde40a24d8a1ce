#!/usr/bin/env bash
# Takes the figures of the page in a browser, with three real nodes on this machine. Prints JSON, an object a line. Two minutes; leave the
# machine alone meanwhile. It needs chromium, and `npm ci` in tests/page.
#
#   benches/page.sh
#
# NARUN names the binary of narun; without it the release build is made first.

set -euo pipefail
cd "$(dirname "$0")/.."

. benches/binary.sh
folder=$(mktemp -d -t narun-page-XXXXXX)
trap 'rm -rf "$folder"' EXIT
python3 -B benches/page/page.py "$(readlink -f "$narun")" "$folder"
