#!/bin/bash
# Run by `scripts/arm64.sh test` in an arm64 machine: a service with a route, a schedule, a job and a workflow on three
# nodes, and the loss of a node.

set -euo pipefail
narun=$1
readonly PATIENCE=300
export NARUN_DATA_DIR=/root/n1 NARUN_LOG=warn

step() {
    echo "--> $* ($SECONDS s)"
}

narun() {
    "$narun" "$@" --timeout "${PATIENCE}s"
}

# until_true WHAT COMMAND...: waits for a condition.
until_true() {
    local what=$1 deadline=$((SECONDS + PATIENCE))
    shift
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < deadline)) || { echo "FAILED: $what" && narun status && exit 1; }
        sleep 1
    done
}

# has COUNT PATTERN WORDS...: that many lines of the command's output match.
has() {
    [[ $(narun "${@:3}" | grep -c "$2") == "$1" ]]
}

is_served() {
    [[ $(wget -qO- --header 'Host: web.test' http://127.0.0.1:8080/etc/hosts) == *localhost* ]]
}

has_fired() {
    [[ $(narun logs tick) == *aarch64* ]]
}

step "form a cluster"
options=(--listen 127.0.0.1:0 --http off)
"$narun" start --name n1 "${options[@]}" --ingress-http 127.0.0.1:8080 --ingress-https off >/dev/null &
until_true "n1 does not serve" narun node list
for name in n2 n3; do
    "$narun" join "$(narun ticket create)" --name $name --data-dir /root/$name "${options[@]}" &
done
until_true "there are no three arm64 nodes" has 3 'alive.*linux/arm64' node list

step "a service with a route and a memory limit"
cat >web.yaml <<'END'
name: web
tag: v1
replicas: 3
memoryMaxMB: 64
ports: [{name: http}]
health: {tcp: {}}
routes: [{host: web.test, tls: off}]
END
# shellcheck disable=SC2016  # The service expands the variable.
printf '#!/bin/sh\nexec busybox httpd -f -h / -p "127.0.0.1:$NARUN_PORT_HTTP"\n' >web
narun deploy --config web.yaml ./web --wait
until_true "the route is not served" is_served

step "a schedule, a job and a workflow"
printf 'name: tick\ntag: v1\nargs: [-m]\ncronSchedule: "*/5 * * * * *"\n' >tick.yaml
narun deploy --config tick.yaml /usr/bin/uname
until_true "the schedule does not fire" has_fired
narun service delete tick -y
[[ $("$narun" job run --node n3 -- uname -m) == aarch64 ]]
echo '{name: flow, steps: [{name: one, run: uname -m}]}' >flow.yaml
narun workflow deploy flow.yaml
narun workflow run flow --wait

step "lose a node"
narun stop --data-dir /root/n3
until_true "the instances do not move" has 3 'n[12] .*running' service info web
is_served
echo "passed ($SECONDS s)"
