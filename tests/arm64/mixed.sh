#!/usr/bin/env bash
# mixed.sh AMD64 ARM64: a cluster of this host and an arm64 machine, with a deploy and an upgrade for both platforms.
# `scripts/arm64.sh mixed` runs it in a network namespace of its own, whose only peer is the machine.

set -euo pipefail
readonly PATIENCE=600 NEW=90.0.0 HOST=10.99.0.1 GUEST=10.99.0.2

# In the machine: mixed.sh guest ARM64 TICKET
if [[ $1 == guest ]]; then
    ip address add $GUEST/24 dev eth0
    ip link set eth0 up
    exec "$2" join "$3" --name arm --listen $GUEST:7470 --http off
fi

amd64=$1 arm64=$2
work=$(mktemp -d)
unset NARUN_API
export NARUN_DATA_DIR=$work/data NARUN_LOG=warn
machine=

finish() {
    "$amd64" stop >/dev/null || true
    [[ -z $machine ]] || kill -- "-$machine" 2>/dev/null || true
    wait
    rm -rf "$work"
}
trap finish EXIT

narun() {
    "$amd64" "$@" --timeout "${PATIENCE}s"
}

# until_printed PATTERN WORDS...: waits until a line of the command's output matches.
until_printed() {
    local deadline=$((SECONDS + PATIENCE))
    until grep -q "$1" <(narun "${@:2}" 2>/dev/null); do
        ((SECONDS < deadline)) || { echo "FAILED: \`narun ${*:2}\` does not print $1" && narun status && exit 1; }
        sleep 1
    done
}

ip link set lo up
ip tuntap add tap0 mode tap
ip address add $HOST/24 dev tap0
ip link set tap0 up
"$amd64" start --name amd --listen $HOST:7470 --http off >/dev/null &
until_printed alive node list
setsid scripts/vm.sh run -a -n tap0 -m 3072 -t 1800 -p "$arm64" -- "$0" guest "$arm64" "$(narun ticket create)" &
machine=$!
until_printed 'arm  *alive  *linux/arm64' node list

echo "--> deploy one program for each platform"
cat >"$work/machine.c" <<'END'
#include <stdio.h>
#include <sys/utsname.h>
#include <unistd.h>
int main(void) {
    struct utsname names;
    uname(&names);
    puts(names.machine);
    fflush(stdout);
    pause();
}
END
cc -o "$work/machine-amd64" "$work/machine.c"
aarch64-linux-gnu-gcc -o "$work/machine-arm64" "$work/machine.c"
echo '{name: machine, tag: v1, nodes: [{name: amd}, {name: arm}]}' >"$work/machine.yaml"
narun deploy --config "$work/machine.yaml" "$work"/machine-{amd64,arm64} --wait
until_printed x86_64 logs machine
until_printed aarch64 logs machine

echo "--> upgrade both nodes"
strip -o "$work/narun-amd64" "$amd64"
aarch64-linux-gnu-strip -o "$work/narun-arm64" "$arm64"
upgrade=()
for binary in "$work"/narun-{amd64,arm64}; do
    tests/set-version.sh "$binary" $NEW
    upgrade+=("$binary" --digest "$(sha256sum <"$binary" | cut -d' ' -f1)")
done
narun upgrade "${upgrade[@]}"
narun node list
until_printed "arm  *alive  *linux/arm64  *$NEW" node list
echo "passed ($SECONDS s)"
