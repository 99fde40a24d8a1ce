# shellcheck shell=bash
# Runs each test in a process of its own, reports it when it finishes, and sums up. Sourced by test.sh, which sets `work`
# to a temporary directory. A test is named by its crate and its path, as in `engine::tests::NAME` or `real::cron::NAME`.
# shellcheck disable=SC2154

# The number of tests that the summary lists.
readonly SLOWEST=10

# Reads the paths of programs. Prints "TIER QUEUE NAME PROGRAM" for each test that is not ignored, ordered as tests/tiers.
list_tests() {
    local program crate
    while IFS= read -r program; do
        crate=${program##*/}
        crate=${crate%-*}
        "$program" --list --format terse --ignored >"$work/ignored"
        "$program" --list --format terse | crate=${crate#narun_} program=$program awk '
            FILENAME != "-" { ignored[$0]; next }
            !($0 in ignored) && sub(/: test$/, "") { print ENVIRON["crate"] "::" $0, ENVIRON["program"] }
        ' "$work/ignored" -
    done | awk '
        FILENAME != "-" { if (NF && !/^#/) { tier[++rules] = $1; prefix[rules] = $2 } next }
        {
            for (rule = 1; substr($1, 1, length(prefix[rule])) != prefix[rule]; rule++);
            used[rule]
            queue = $1 ~ /^(netsim|ledgersim)::/ ? "simulated" : "waiting"
            print rule, (rule > rules ? "quick" : tier[rule]), queue, $0
        }
        END {
            for (rule in tier) if (!(rule in used)) {
                print "tests/tiers: no test starts with `" prefix[rule] "`" >"/dev/stderr"
                exit 1
            }
        }
    ' tests/tiers - | sort -s -n -k 1,1 | cut -d ' ' -f 2-
}

# run_test "NAME PROGRAM": prints the result and the duration, and the output of a test that fails.
run_test() {
    local name=${1%% *} program=${1#* } result=ok status=0 seconds
    local log=$work/$$ began=${EPOCHREALTIME//[!0-9]/}
    NARUN_TEST_SKIPS=$log.skip timeout --foreground --kill-after 10 "$test_seconds_max" \
        "$program" --exact "${name#*::}" --nocapture </dev/null >"$log" 2>&1 || status=$?
    local tenths=$(((${EPOCHREALTIME//[!0-9]/} - began) / 100000))
    seconds=$((tenths / 10)).$((tenths % 10))
    if ((status != 0)); then
        result=FAILED
        ((status != 124)) || echo "stopped after $test_seconds_max s" >>"$log"
        sed "1i --- $name" "$log" | tee -a "$work/failures"
    elif [[ -s $log.skip ]]; then
        result=skipped
        cat "$log.skip" >>"$work/skips" && rm "$log.skip"
    fi
    printf 'test %s ... %s (%s s)\n' "$name" "$result" "$seconds"
    echo "$seconds $result $name" >>"$work/results"
}

# run_queue QUEUE COUNT: runs the selected tests of one queue, COUNT at a time.
run_queue() {
    # shellcheck disable=SC2016
    sed -n "s/^[a-z]* $1 //p" "$work/selected" | xargs -r -d '\n' -n 1 -P "$2" bash -c 'run_test "$1"' test
}

# Simulations only compute. The other tests mostly wait, so several run for each core. In a pipeline, both queues stay in
# the foreground, where Ctrl-C reaches them.
run_selected() {
    export work test_seconds_max
    export -f run_test
    touch "$work"/{results,failures,skips}
    { run_queue simulated "$(nproc)" >&3 | run_queue waiting $((3 * $(nproc))); } 3>&1
}

count() { grep -c " $1 " "$work/results" || true; }

# summarize REMARK: ends with one line of totals, and fails unless every selected test has passed or was skipped.
summarize() {
    local failed=$(($(wc -l <"$work/selected") - $(count ok) - $(count skipped)))
    printf '\nThe slowest tests:\n'
    LC_ALL=C sort -rn "$work/results" | awk -v count="$SLOWEST" 'NR <= count { printf "%8s s  %s\n", $1, $3 }'
    echo
    sort "$work/skips"
    cat "$work/failures"
    awk '$2 == "FAILED" { print "FAILED: " $3 }' "$work/results"
    echo "$(count ok) passed, $failed failed, $(count skipped) skipped in $SECONDS s$1"
    ((failed == 0))
}
