#!/usr/bin/env bash
# Measures how the cost of an operation grows with what a node already keeps. Prints one JSON object per line, and takes
# about three minutes.
#
#   benches/growth.sh [scripts] [artifacts] [secrets] [matrix]
#
# NARUN names the binary to measure; without it, the release build is made first.

set -euo pipefail
cd "$(dirname "$0")/.."

. benches/binary.sh
folder=$(mktemp -d -t narun-growth-XXXXXX)
trap 'rm -rf "$folder"' EXIT
python3 -B benches/jobs/growth.py "$(readlink -f "$narun")" "$folder" "$@"
