#!/usr/bin/env bash
# Installs the packages in a virtual machine with systemd, uses them there and removes them.
# `scripts/vm.sh setup systemd` and `scripts/package.sh` must have run.

set -euo pipefail
cd "$(dirname "$0")/.."

packages=${CARGO_TARGET_DIR:-target}/package
# An emulated machine starts processes fifty times slower.
scripts/vm.sh run -s -m 3072 -t 1500 -p "$packages" -p tests/set-version.sh -- tests/packages.sh "$(readlink -f "$packages")"
scripts/vm.sh run -s -m 3072 -t 1500 -p "$packages" -- tests/setup/systemd.sh "$(readlink -f "$packages")"
