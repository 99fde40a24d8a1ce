# shellcheck shell=bash
# Sets `narun` to the binary that a benchmark measures: the one that NARUN names, or else a new `dist` build.

narun=${NARUN-}
if [[ -z $narun ]]; then
    cargo build --profile dist --locked >&2
    narun=${CARGO_TARGET_DIR:-target}/dist/narun
fi
