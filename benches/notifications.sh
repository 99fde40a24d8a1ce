#!/usr/bin/env bash
# Measures the time from the start of a problem to its notification, and the memory of an idle node. Prints one JSON
# object per line, and takes about four minutes.
#
#   benches/notifications.sh [latency] [memory]
#
# NARUN names the binary to measure; without it, the release build is made first. BASELINE names a binary without
# notifications, settings and OTLP, to compare the memory with. ROUNDS is the number of samples (default 10).

set -euo pipefail
cd "$(dirname "$0")/.."

. benches/binary.sh
folder=$(mktemp -d -t narun-notifications-XXXXXX)
trap 'rm -rf "$folder"' EXIT
python3 -B benches/notifications/notifications.py "$(readlink -f "$narun")" "$folder" "$@"
