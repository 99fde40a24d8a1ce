# shellcheck shell=bash
# `local-cluster.sh demo`: deploys a service and a schedule on three nodes, kills a node, and verifies that the service
# recovers and that every slot of the schedule runs exactly once. Sourced by local-cluster.sh, whose functions it uses.
#
# The checks read only table columns, state words and JSON keys, never the text of a message.

# Ports for the web servers: below the kernel's range for outgoing connections.
readonly WEB_PORT_MIN=18080
readonly WEB_PORT_MAX=28080
# One for each node, so that the killed node always runs an instance.
readonly WEB_REPLICAS=3
# The schedule's period: short enough for several slots during the failure, long enough to kill a node between two.
readonly SLOT_SECONDS=3
# Detecting a dead node takes up to 10 s, and its instances move 10 s later. The rest is for busy machines.
readonly MOVE_SECONDS=90

narrate() { printf '\n%s# %s%s\n' "$bold" "$*" "$plain"; }

# show K WORDS...: prints a command as it would be typed on node K's host, then runs it there.
show() {
    local k=$1
    shift
    printf '%sn%s$ %s%s\n' "$bold" "$k" "$*" "$plain"
    case $1 in
    narun) ask "$k" "${@:2}" ;;
    scripts/local-cluster.sh) "${@:2}" ;;
    *) "$@" ;;
    esac
}

# Prints the first of COUNT consecutive unused ports.
free_ports() {
    local count=$1 first port used
    used=$(awk 'FNR > 1 { print substr($2, length($2) - 3) }' /proc/net/tcp /proc/net/tcp6)
    for ((first = WEB_PORT_MIN; first + count <= WEB_PORT_MAX; first += count)); do
        for ((port = first; port < first + count; port++)); do
            ! grep -qx "$(printf '%04X' "$port")" <<<"$used" || continue 2
        done
        echo "$first"
        return
    done
    fail "no free ports between $WEB_PORT_MIN and $WEB_PORT_MAX"
}

# write_specifications DIRECTORY PORT
write_specifications() {
    mkdir "$1"
    cat >"$1/web.yaml" <<TEXT
name: web
tag: v1
replicas: $WEB_REPLICAS
env:
  - name: PORT
    value: "$2"
TEXT
    # With the default `concurrencyPolicy: skip`, a slot that is due while a delayed run is in progress gets no run.
    cat >"$1/tick.yaml" <<TEXT
name: tick
tag: v1
cronSchedule: "@every ${SLOT_SECONDS}s"
concurrencyPolicy: allow
historyLimit: 100
command: /bin/sh
args:
  - -c
  - echo "\$NARUN_JOB_SCHEDULED_TIME \$NARUN_NODE_ID" >> "\$RUNS"
env:
  - name: RUNS
    value: "$1/runs.txt"
TEXT
    : >"$1/runs.txt"
}

# has_status K OTHER STATUS: whether node K reports that status for node OTHER.
has_status() {
    ask "$1" node list 2>/dev/null |
        awk -v node="n$2" -v status="$3" '$1 == node && $2 == status { found = 1 } END { exit !found }'
}

# The ledger survives the loss of a node only after all three have become voters.
has_three_voters() { [[ $(ask 1 status -o json) =~ \"in_reach\":\ *3 ]]; }

# get URL: prints the page at http://127.0.0.1:PORT/. Bash connects by itself, so the demo needs no HTTP client.
get() {
    local port=${1##*:}
    {
        printf 'GET / HTTP/1.0\r\n\r\n' >&0
        timeout "$READY_SECONDS" sed '1,/^\r$/d'
    } <>"/dev/tcp/127.0.0.1/${port%/}"
}

responds() { [[ $(get "http://127.0.0.1:$1/" 2>/dev/null) == Hello* ]]; }

# wait_for_web PORT SECONDS
wait_for_web() {
    local port
    for ((port = $1; port < $1 + WEB_REPLICAS; port++)); do
        wait_until "$2" "http://127.0.0.1:$port/ responds" responds "$port"
    done
}

# show_web K PORT
show_web() {
    local k=$1 port
    for ((port = $2; port < $2 + WEB_REPLICAS; port++)); do
        show "$k" get "http://127.0.0.1:$port/"
    done
}

# The slots that the runs wrote to runs.txt, as sorted Unix times: one line for each run.
written_slots() { cut -d' ' -f1 runs.txt | date -f - +%s | sort -n; }

# history_slots K PATTERN: in the same form, the slots whose status in `cron history` on node K matches the pattern.
history_slots() {
    ask "$1" cron history tick 2>/dev/null |
        awk -v status="^($2)\$" '$5 ~ status { print $2 }' | date -f - +%s | sort -n
}

# has_succeeded_since K TIME: whether a slot at or after that Unix time has a successful run.
has_succeeded_since() {
    local newest
    newest=$(history_slots "$1" success | tail -n 1)
    ((${newest:-0} >= $2))
}

# Whether the latest slot's run has finished and the next slot is more than a second away. A node that is killed in the
# middle of a run loses that run, and narun does not repeat it: the slot would have no result to compare.
is_between_runs() {
    local slot=$((EPOCHSECONDS / SLOT_SECONDS * SLOT_SECONDS))
    has_succeeded_since 1 "$slot" && ((EPOCHSECONDS < slot + SLOT_SECONDS - 1))
}

# has_no_open_run K TIME: whether all runs of the slots up to that Unix time have finished.
has_no_open_run() {
    local oldest
    oldest=$(history_slots "$1" 'pending|running|retrying' | sed -n 1p) || return 1
    [[ -z $oldest ]] || ((oldest > $2))
}

# verify_slots K VICTIM: fails unless each slot so far has exactly one line in runs.txt and one successful run in the
# history, and another node took the schedule over from the victim.
verify_slots() {
    local first last expected
    first=$(written_slots | sed -n 1p)
    last=$(written_slots | tail -n 1)
    wait_until "$READY_SECONDS" "the runs have finished" has_no_open_run "$1" "$last"
    expected=$(seq "$first" "$SLOT_SECONDS" "$last")
    diff <(echo "$expected") <(written_slots | awk -v last="$last" '$1 <= last') >&2 ||
        fail "runs.txt does not have exactly one line for each slot (<: missing, >: extra)"
    diff <(echo "$expected") <(history_slots "$1" success | awk -v last="$last" '$1 <= last') >&2 ||
        fail "\`cron history\` does not have exactly one successful run for each slot (<: missing, >: extra)"
    awk -v victim="n$2" '$2 == victim { seen = 1 } seen && $2 != victim { moved = 1 } END { exit !moved }' runs.txt ||
        fail "no other node took the schedule over from n$2"
    echo "Verified: each of the $(wc -l <<<"$expected") slots ran exactly once, according to runs.txt and the history."
}

demo() {
    local bold='' plain='' files port victim witness
    if [[ -t 1 && -z ${NO_COLOR-} ]]; then
        bold=$'\e[1m' plain=$'\e[0m'
    fi
    up 3
    trap 'say "the cluster is still running; \`scripts/local-cluster.sh down\` stops it"; exit 130' INT
    # shellcheck disable=SC2154  # local-cluster.sh sets it
    files=$cluster/demo
    port=$(free_ports "$WEB_REPLICAS")
    write_specifications "$files" "$port"
    # shellcheck disable=SC2154  # local-cluster.sh sets it
    rustc --edition 2024 -C strip=symbols -o "$files/hello" "$repository/examples/hello.rs"
    cd "$files" || return
    wait_until "$READY_SECONDS" "the ledger has three voters" has_three_voters

    narrate "Three nodes are running. Any of them accepts commands for the whole cluster."
    show 3 narun node list

    narrate "Deploy three instances of a web server. narun copies the binary to the other nodes."
    show 2 cat web.yaml
    show 2 narun deploy --config web.yaml ./hello --wait
    wait_for_web "$port" "$READY_SECONDS"
    show_web 1 "$port"

    narrate "Deploy a schedule. Every $SLOT_SECONDS s, a run appends its slot (due time) and node to a file."
    show 3 cat tick.yaml
    show 3 narun deploy --config tick.yaml
    wait_until "$READY_SECONDS" "the schedule has run" has_succeeded_since 1 1
    show 1 narun service list

    wait_until "$READY_SECONDS" "the schedule is between two runs" is_between_runs
    victim=$(awk 'END { print substr($2, 2) }' runs.txt)
    witness=$((victim % 3 + 1))
    kill_host "$victim"
    narrate "n$victim runs the schedule and a web server. Kill all of its processes with SIGKILL."
    wait_until "$MOVE_SECONDS" "n$victim is reported down" has_status "$witness" "$victim" down
    show "$witness" narun node list

    narrate "After n$victim has been down for ten seconds, its web server starts on another node."
    wait_for_web "$port" "$MOVE_SECONDS"
    show_web "$witness" "$port"
    show "$witness" narun logs web --tail 1

    narrate "Start n$victim again. It rejoins the cluster."
    show "$victim" scripts/local-cluster.sh start "$victim"
    wait_until "$READY_SECONDS" "n$victim is alive again" has_status "$witness" "$victim" alive
    show "$witness" narun node list

    narrate "Another node took the schedule over. Compare what the runs wrote with narun's history."
    wait_until "$READY_SECONDS" "the schedule has run again" has_succeeded_since "$witness" "$EPOCHSECONDS"
    show "$witness" cat runs.txt
    show "$witness" narun cron history tick
    verify_slots "$witness" "$victim"

    narrate "The cluster is still running. Things to try:"
    cat <<TEXT
eval "\$(scripts/local-cluster.sh env 2)"    # point the CLI at node 2
narun status
narun job run -- uname -a
scripts/local-cluster.sh kill 3             # kill a node
scripts/local-cluster.sh down               # stop everything
TEXT
}
