#!/usr/bin/env bash
# Takes the figures of log copies and of the export by OTLP, with three real nodes on this machine. Prints JSON, an
# object a line. About four minutes; leave the machine alone meanwhile.
#
#   benches/log-export.sh [copies] [otlp] [outage]
#
# NARUN names the binary of narun; without it the release build is made first. RATE is the number of lines per second
# (10000), MEASURED_S how long CPU time is measured (30), and OUTAGE_S how long the receiver is away (60).

set -euo pipefail
cd "$(dirname "$0")/.."

. benches/binary.sh

folder=$(mktemp -d -t narun-logs-XXXXXX)
trap 'rm -rf "$folder"' EXIT
python3 -B benches/log_export.py "$(readlink -f "$narun")" "$folder" "${RATE:-10000}" "${MEASURED_S:-30}" \
    "${OUTAGE_S:-60}" "$@"
