#!/usr/bin/env bash
# Builds narun for arm64 on an x86-64 Debian, and tests it in a virtual arm64 machine. Needs root.
#
#   scripts/arm64.sh setup            fetch the cross compiler, the emulator and a kernel
#   scripts/arm64.sh build            build the program and its tests with the `quick` profile
#   scripts/arm64.sh test [FILTER...] the main job and the sandbox tests in the machine, or the tests that match
#   scripts/arm64.sh mixed            a cluster of this host and the machine; NARUN_BIN names the program for this host
#   scripts/arm64.sh cargo ARG...     any cargo command for the target, such as `cargo build --profile dist`
#
# If rustup has the target's standard library, its compiler is used. Otherwise Debian's is unpacked into NARUN_VM_DIR.

set -euo pipefail
cd "$(dirname "$0")/.."

readonly TARGET=aarch64-unknown-linux-gnu
readonly RUST=${NARUN_VM_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/narun-vm}/rust
readonly OUT=${CARGO_TARGET_DIR:-$PWD/target}/$TARGET/debug
readonly TESTS=(escapes:: sandbox:: limits::)
# The machine is emulated, and the program is not optimized.
readonly SECONDS_MAX=1800

fail() {
    echo "arm64.sh: $*" >&2
    exit 1
}

has_target() {
    [[ -d $(rustc --print target-libdir --target "$TARGET") ]]
}

setup() {
    scripts/vm.sh setup arm64
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
        gcc-aarch64-linux-gnu libc6-dev-arm64-cross iproute2 >/dev/null
    if has_target || [[ -x $RUST/rustc ]]; then
        return
    fi
    local library llvm
    library=$(apt-cache depends libstd-rust-web-dev | awk '$2 ~ /^libstd-rust/ { print $2; exit }')
    llvm=$(apt-cache depends "$library" | awk '$2 ~ /^libllvm/ { print $2; exit }')
    scripts/vm.sh unpack arm64 "$RUST" libstd-rust-web-dev "$library"
    scripts/vm.sh unpack amd64 "$RUST" rustc-web libstd-rust-web-dev "$library" "$llvm" libz3-4
    cat >"$RUST/rustc" <<END
#!/bin/sh
LD_LIBRARY_PATH='$RUST/usr/lib/x86_64-linux-gnu' exec '$RUST/usr/bin/rustc' "\$@"
END
    chmod 755 "$RUST/rustc"
}

cross() {
    if ! has_target; then
        [[ -x $RUST/rustc ]] || fail "there is no compiler for arm64; run \`scripts/arm64.sh setup\` first"
        local -x RUSTC=$RUST/rustc
    fi
    CARGO_BUILD_TARGET=$TARGET CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc cargo "$@"
}

build() {
    local tests
    tests=$(cross test --locked --test real --no-run --message-format=json-render-diagnostics |
        sed -n 's/.*"target":{[^}]*"name":"real".*"executable":"\([^"]*\)".*/\1/p' | tail -1)
    # The machine holds its files in memory.
    aarch64-linux-gnu-strip -o "$OUT/real" "$tests"
    mkdir -p "$OUT/escapes"
    CC=aarch64-linux-gnu-gcc tests/escapes/build.sh "$OUT/escapes"
}

require_build() {
    [[ -x $OUT/real ]] || fail "nothing is built yet; run \`scripts/arm64.sh build\` first"
}

run_tests() {
    require_build
    if (($# == 0)); then
        scripts/vm.sh run -a -m 2048 -t "$SECONDS_MAX" -p "$OUT/narun" -- tests/arm64/main-job.sh "$OUT/narun"
        set -- "${TESTS[@]}"
    fi
    scripts/vm.sh run -a -m 3072 -t "$SECONDS_MAX" -p "$OUT/narun" -p "$OUT/escapes" -p "$PWD/tests/escapes" \
        -e NARUN_TEST_ESCAPES="$OUT/escapes" -e RUST_BACKTRACE=0 -e NARUN_TEST_SLOW=1 \
        -- "$OUT/real" --test-threads=2 --show-output --include-ignored "$@"
}

case ${1-} in
setup) setup ;;
build) build ;;
test) shift && run_tests "$@" ;;
mixed) require_build && unshare --net tests/arm64/mixed.sh "${NARUN_BIN:?names the program for this host}" "$OUT/narun" ;;
cargo) shift && cross "$@" ;;
*) sed -n '2,/^$/s/^# \{0,1\}//p' "$0" >&2 && exit 2 ;;
esac
