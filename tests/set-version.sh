#!/bin/bash
# set-version.sh BINARY VERSION: changes the version in a binary of narun, so that one build can test an upgrade.

set -euo pipefail
# See src/core/version.rs.
readonly MARKER_LEN=15 FIELD_LEN=48

offset=$(LC_ALL=C grep -aboP '\xf5narun-version=(?=[0-9][-.0-9a-z]+\x00)' "$1" | cut -d: -f1)
printf %s "$2" | dd of="$1" bs=$FIELD_LEN oflag=seek_bytes seek=$((offset + MARKER_LEN)) conv=sync,notrunc status=none
