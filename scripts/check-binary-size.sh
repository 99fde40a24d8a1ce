#!/usr/bin/env bash
# Checks a binary that users get against the budget of its Cargo profile. A change that raises a budget must say why.
#
#   scripts/check-binary-size.sh PROFILE FILE

set -euo pipefail

# For x86-64, in MiB: the binary of the packages, and that of `cargo install`.
declare -rA MIB_MAX=([dist]=52 [release]=64)

if [[ $(uname -m) != x86_64 ]]; then
    echo "no budget for $(uname -m)"
    exit
fi
size=$(stat -c %s "$2") budget=${MIB_MAX[$1]}
echo "$2: $((size >> 10)) KiB of $((budget << 10))"
((size <= budget << 20))
