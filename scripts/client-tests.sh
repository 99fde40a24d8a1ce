#!/usr/bin/env bash
# Tests the client without the node: runs the command line's tests with it on Linux, and builds it for macOS.
#
#   scripts/client-tests.sh [linux|macos]      (default: both)
#
# The build for macOS needs micromamba and pip. Its result is never run here.

set -euo pipefail
cd "$(dirname "$0")/.."

OUT=$(realpath -m "${CARGO_TARGET_DIR:-target}")/client
readonly OUT
readonly MACOS=aarch64-apple-darwin
# The tests that use the command line most.
readonly FILTERS=(apps:: surface:: deploy:: releases:: files:: secrets:: jobs:: restores:: volumes:: api:: setup::)

linux() {
    cargo build --locked --no-default-features --target-dir "$OUT"
    cargo clippy --locked --no-default-features --target-dir "$OUT" -p narun -p narun-cli -p narun-folders -- -D warnings
    cargo test --locked --target-dir "$OUT" -p narun-folders --lib -- beneath:: exchange:: archive:: remove:: \
        --skip what_is_mounted_there # only a node recognizes a bind mount
    # These two expect the command `start`.
    NARUN_TEST_CLIENT=$OUT/debug/narun scripts/test.sh --test real -- "${FILTERS[@]}" \
        --skip every_command_explains_itself --skip invalid_arguments_are_reported
}

macos() {
    local tools=$OUT/tools framework
    [[ -x $tools/bin/cargo ]] || micromamba create -y -q -p "$tools" -c conda-forge rust=1.96 "rust-std-$MACOS=1.96"
    [[ -d $tools/python ]] || python3 -m pip install -q --target "$tools/python" cargo-zigbuild ziglang
    # Apple's SDK is not available, so the frameworks are empty, and their symbols are left to the loader.
    for framework in CoreFoundation Security; do
        mkdir -p "$tools/frameworks/$framework.framework"
        printf '%s\n' '--- !tapi-tbd' 'tbd-version: 4' 'targets: [arm64-macos]' \
            "install-name: /System/Library/Frameworks/$framework.framework/Versions/A/$framework" '...' \
            >"$tools/frameworks/$framework.framework/$framework.tbd"
    done
    PATH=$tools/bin:$tools/python/bin:$PATH PYTHONPATH=$tools/python \
        RUSTFLAGS="-D warnings -L framework=$tools/frameworks -C link-arg=-Wl,-undefined,dynamic_lookup" \
        cargo zigbuild --locked --target "$MACOS" --target-dir "$OUT/macos"
    # The magic number of a 64-bit Mach-O file.
    [[ $(od -An -tx4 -N4 "$OUT/macos/$MACOS/debug/narun") == *feedfacf ]]
}

case ${1-} in
linux) linux ;;
macos) macos ;;
'') linux && macos ;;
*) echo "client-tests.sh: expected \`linux\` or \`macos\`" >&2 && exit 2 ;;
esac
