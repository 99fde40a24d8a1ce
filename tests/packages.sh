#!/bin/bash
# Run by scripts/package-tests.sh in a machine of its own: what somebody does with the packages in FOLDER, and what they must find.

set -euo pipefail
folder=$1
# How long anything may take on an emulated machine.
readonly PATIENCE=120
# Stands in for systemd's default stop timeout of 90 s.
readonly STOP_TIMEOUT=8

step() {
    echo "--> $*"
}

fail() {
    echo "FAILED: $*"
    systemctl status --no-pager narun.service || true
    journalctl --no-pager -u narun.service | tail -n 30 || true
    exit 1
}

# until_true WHAT COMMAND...: waits for a condition.
until_true() {
    local what=$1 deadline=$((SECONDS + PATIENCE))
    shift
    until "$@"; do
        ((SECONDS < deadline)) || fail "$what"
        sleep 0.2
    done
}

# The process of the service `web`, which is a `sleep` with an odd number.
instance() {
    local process words
    for process in /proc/[0-9]*; do
        # Builtins only: an emulated machine forks slowly.
        mapfile -d '' words 2>/dev/null <"$process/cmdline" || continue
        [[ ${words[*]} == "sleep 8642" ]] && echo "${process#/proc/}" && return
    done
    return 1
}

runs() {
    instance >/dev/null
}

is_gone() {
    ! instance >/dev/null
}

# The main process of the node is another one than FORMER, and serves.
serves_anew() {
    [[ $(main_process) != "$1" ]] && narun status >/dev/null 2>&1
}

is_inactive() {
    [[ $(systemctl is-active narun.service) == inactive ]]
}

main_process() {
    systemctl show --property MainPID --value narun.service
}

main_job() {
    cat >web.yaml <<'END'
name: web
tag: v1
args: ["8642"]
memoryMaxMB: 64
END
    narun deploy --config web.yaml --wait /usr/bin/sleep
    pid=$(instance) || fail "no instance runs"
    group=/sys/fs/cgroup$(cut -d: -f3 "/proc/$pid/cgroup")
    [[ $(<"$group/memory.max") == $((64 << 20)) ]] || fail "the instance has no limit of memory in $group"
}

# same_instance WHY: the instance was not touched.
same_instance() {
    [[ $(instance) == "$pid" ]] || fail "the instance did not outlast $1"
    [[ $(<"$group/memory.max") == $((64 << 20)) ]] || fail "the instance lost its limit after $1"
}

has_event() {
    grep -qx "$1" /root/events
}

has_started_twice() {
    [[ $(grep -cx started /root/events) == 2 ]]
}

has_shut_down() {
    systemctl is-active --quiet reboot.target
}

# The machine lives in memory and cannot boot twice. Its reboot therefore stops all units as usual, but omits the last
# step, and this script survives it. A stand-in for the network records when it is stopped.
prepare_reboot() {
    local units=/run/systemd/system
    mkdir -p $units/{program,narun}.service.d
    printf '[Unit]\nDefaultDependencies=no\n' >$units/program.service.d/survive.conf
    printf '[Service]\nTimeoutStopSec=%s\n' $STOP_TIMEOUT >$units/narun.service.d/timeout.conf
    cat >$units/systemd-reboot.service <<'END'
[Unit]
DefaultDependencies=no
Requires=shutdown.target umount.target final.target
After=shutdown.target umount.target final.target
[Service]
Type=oneshot
ExecStart=/bin/true
END
    cat >$units/network-stand-in.service <<'END'
[Unit]
Wants=network.target
Before=network.target
[Service]
RemainAfterExit=yes
ExecStart=/bin/true
ExecStop=/bin/sh -c 'echo network down >>/root/events'
END
    systemctl daemon-reload
    systemctl start network-stand-in.service
}

# A database that stops on SIGINT. Its first stop takes longer than the unit's stop timeout.
deploy_database() {
    cat >db <<END
#!/bin/bash
trap 'echo SIGTERM >>/root/events' TERM
[[ -s /root/events ]] || saving=$((STOP_TIMEOUT + 2))
trap 'echo SIGINT >>/root/events; sleep \${saving-0}; echo saved >>/root/events; kill \$!; exit' INT
echo started >>/root/events
sleep 1000 &
wait
END
    printf 'name: db\ntag: v1\nstopSignal: SIGINT\nstopGraceSeconds: 300\n' >db.yaml
    touch /root/events
    narun deploy --config db.yaml ./db
    until_true "the database does not start" has_event started
}

systemctl --version | head -1
step "the .deb: install"
dpkg -i "$folder"/*.deb
is_inactive || fail "the node runs before it was asked for"
for file in man/man1/narun.1.gz bash-completion/completions/narun zsh/vendor-completions/_narun; do
    [[ -s /usr/share/$file ]] || fail "no $file"
done

step "start, and run a program"
systemctl enable --now narun.service
narun node list
main_job

step "restart the node"
former=$(main_process)
systemctl restart narun.service
serves_anew "$former" || fail "the node does not serve after a restart"
same_instance "a restart of the node"

step "kill the node"
former=$(main_process)
kill -9 "$former"
until_true "systemd does not start a killed node again" serves_anew "$former"
same_instance "a crash of the node"

step "upgrade"
former=$(main_process)
dpkg -i "$folder"/*.deb
serves_anew "$former" || fail "an upgrade does not restart the node"
same_instance "an upgrade"

step "upgrade while the node cannot start"
broken=/run/systemd/system/narun.service.d
mkdir -p $broken
printf '[Service]\nExecStartPre=/bin/false\nRestart=no\n' >$broken/broken.conf
dpkg -i "$folder"/*.deb || fail "the package is left half-configured"
rm -r $broken
systemctl daemon-reload
systemctl restart narun.service
same_instance "a failed restart"

step "narun upgrade beside the package"
former=$(main_process)
cp /usr/bin/narun /root/new
"$(dirname "$0")/set-version.sh" /root/new 90.0.0
narun upgrade /root/new --digest "$(sha256sum </root/new | cut -d' ' -f1)" --timeout 10m
rm /root/new
[[ $(main_process) == "$former" ]] || fail "the upgrade has changed the main process"
dpkg --verify narun | grep /usr/bin && fail "the upgrade has changed the package's binary"
systemctl restart narun.service
[[ $(narun node list) == *90.0.0* ]] || fail "the package's older binary runs after a restart"
same_instance "\`narun upgrade\`"

step "stop for good"
narun stop
is_gone || fail "an instance runs after \`narun stop\`"
until_true "systemd starts a stopped node again" is_inactive
systemctl start narun.service
until_true "the service is not started again" runs

step "reboot"
began=$SECONDS
prepare_reboot
deploy_database
systemctl start --no-block --job-mode=replace-irreversibly reboot.target
until_true "the host does not shut down" has_shut_down
[[ $(</root/events) == $'started\nSIGINT\nsaved\nnetwork down' ]] ||
    fail "the instance was not stopped with its own signal and grace before the network: $(</root/events)"
is_gone || fail "an instance runs after the shutdown"
rm -r /run/systemd/system/narun.service.d
systemctl start --no-block multi-user.target
until_true "the database is not started after the boot" has_started_twice
until_true "the service is not started after the boot" runs
echo "the reboot took $((SECONDS - began)) s"

step "remove"
dpkg -r narun
is_gone || fail "an instance runs after narun was removed"
[[ -d /var/lib/narun ]] || fail "the data directory is gone"

step "the .tar.gz: install over the same data"
tar -xzf "$folder"/*.tar.gz -C /root
unpacked=$(echo /root/narun-*)
"$unpacked/install.sh"
# bash remembers where the other narun stood.
hash -r
systemctl start narun.service
until_true "the service is not started again" runs
pid=$(instance)
group=/sys/fs/cgroup$(cut -d: -f3 "/proc/$pid/cgroup")

step "upgrade"
former=$(main_process)
"$unpacked/install.sh" --prefix /usr/local
serves_anew "$former" || fail "an upgrade does not restart the node"
same_instance "an upgrade"

step "remove"
"$unpacked/install.sh" --uninstall
is_gone || fail "an instance runs after narun was removed"
[[ ! -e /usr/local/bin/narun && ! -e /etc/systemd/system/narun.service ]] || fail "files are left"

step "a damaged archive is refused"
echo >>"$unpacked/bin/narun"
! "$unpacked/install.sh" || fail "a damaged program was installed"
echo "all passed"
