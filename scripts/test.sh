#!/usr/bin/env bash
# Builds and runs the tests. tests/tiers says which test belongs to which tier.
#
#   scripts/test.sh               the quick tier; needs only Rust and a C compiler, and installs nothing
#   scripts/test.sh --all         most tests, after installing the third-party programs that they run
#   scripts/test.sh --rest        only what --all adds to the quick tier
#   scripts/test.sh --long        all tests with larger simulations, new seeds, chaos, the client, Docker, and VMs
#   scripts/test.sh ARG...        `cargo test ARG...` in the build of the quick tier, such as `--test real cron::`
#   scripts/test.sh -O ARG...     the same in the optimized build of --all, for many seeds
#
# A test that cannot run on this machine is reported as skipped. In CI (CI=true), it fails.

set -euo pipefail
cd "$(dirname "$0")/.."

# shellcheck source=scripts/test-programs.sh
source scripts/test-programs.sh
# shellcheck source=scripts/test-runner.sh
source scripts/test-runner.sh

readonly CARGO_TEST=(cargo test --locked --workspace)
readonly OPTIMIZED=(--config .cargo/optimized.toml)
# A test that takes longer hangs. The slowest takes a few minutes on a busy machine.
test_seconds_max=1200

# Property tests try the same cases each time, so that a change is judged by what it changes. Another number tries others.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

# build ARG...: compiles tests, and prints the paths of their programs.
build() {
    "${CARGO_TEST[@]}" --no-run --message-format json-render-diagnostics "$@" |
        sed -n 's/.*"profile":{[^}]*"test":true}.*"executable":"\([^"]*\)".*/\1/p'
}

quick() {
    build >"$work/programs"
    list_tests <"$work/programs" >"$work/tests"
    grep '^quick ' "$work/tests" >"$work/selected"
    run_selected
    summarize "; --all adds $(grep -c '^all ' "$work/tests") that are slower or need root or third-party programs"
}

# optimized TIERS: runs the tiers that match a pattern. Optimizing the unit tests would take longer than it saves.
optimized() {
    install_programs
    build --lib >"$work/programs"
    build "${OPTIMIZED[@]}" --test '*' >>"$work/programs"
    list_tests <"$work/programs" | grep -E "^($1) " >"$work/selected"
    run_selected
}

# Every quarter of an hour of every calendar, clusters of 200 nodes, 1,000 new seeds of the search, and at least half an
# hour of chaos with a new seed. The chaos test, the comparison with Docker and the virtual machines need root.
long() {
    local profile
    test_seconds_max=$((12 * 3600))
    NARUN_BUCKET_FAULTS=all NARUN_CALENDARS=all NARUN_SIM_NODES=200 NARUN_SIM_SLOTS=14000 \
        optimized 'quick|all|long'
    summarize ''
    NARUN_SIM_FIRST=$SRANDOM NARUN_SIM_SEEDS=1000 "$(grep /netsim- "$work/programs" | tail -n 1)" \
        --exact search::tests::seeds --nocapture
    NARUN_SIM_SEEDS=12 "$(grep /ledgersim- "$work/programs" | tail -n 1)" jobs_are_run workflow_runs_end
    tests/chaos/run --minutes 30 --require-coverage
    # The cluster of this seed starts on 0.13.0, and its first step is `narun upgrade`.
    tests/chaos/run --seed 700004 --steps 1 --rate 40
    for profile in release dist; do
        cargo build --locked --profile "$profile"
        scripts/check-binary-size.sh "$profile" "${CARGO_TARGET_DIR:-target}/$profile/narun"
    done
    tests/setup/frameworks.sh "${CARGO_TARGET_DIR:-target}/debug/narun"
    install_docker
    tests/compose/run
    scripts/check-tutorials.sh "${CARGO_TARGET_DIR:-target}/debug/narun" --bad-releases
    scripts/vm.sh setup systemd
    NARUN_BIN=${CARGO_TARGET_DIR:-target}/debug/narun DPKG_DEB_COMPRESSOR_TYPE=gzip scripts/package.sh
    scripts/package-tests.sh
    scripts/vm-tests.sh
    # Last, because it replaces debug/narun with the unoptimized build.
    scripts/client-tests.sh
}

case ${1-} in
'') quick ;;
--all | --rest)
    if [[ $1 == --all ]]; then optimized 'quick|all'; else optimized all; fi
    summarize '; --long adds larger simulations and virtual machines'
    ;;
--long) long ;;
-h | --help) sed -n '2,/^$/s/^# \{0,1\}//p' scripts/test.sh ;;
-O) "${CARGO_TEST[@]}" "${OPTIMIZED[@]}" --no-fail-fast "${@:2}" ;;
*) "${CARGO_TEST[@]}" --no-fail-fast "$@" ;;
esac
