#!/usr/bin/env bash
# Takes the figures of updates on this machine: requests that fail while services are updated under load, how long an update takes,
# how soon a bad one is undone, and what health checks cost. Prints JSON, an object a line. About ten minutes; leave the machine
# alone meanwhile. Needs root, for network namespaces; nginx, Java and the load generator wrk are fetched from Debian.
#
#   benches/updates.sh [load] [times] [probes]
#
# NARUN names the binary of narun; without it the release build is made first. UPDATES says how many updates each server has to
# bear under load (100).

set -euo pipefail
cd "$(dirname "$0")/.."

[[ $EUID == 0 ]] || {
    echo "updates.sh: only root may make network namespaces" >&2
    exit 1
}
parts=("$@")
((${#parts[@]} > 0)) || parts=(load times probes)

. benches/binary.sh
{
    export DEBIAN_FRONTEND=noninteractive
    apt-get update -qq
    apt-get install -y -qq --no-install-recommends default-jdk-headless gcc iproute2 libc6-dev nftables nginx-light python3 wrk
} >&2

folder=$(mktemp -d -t narun-updates-XXXXXX)
trap 'rm -rf "$folder"' EXIT
chmod 755 "$folder"
cc -O2 -static -o "$folder/serve" benches/updates/serve.c
javac -d "$folder" benches/updates/Serve.java
jar --create --file "$folder/serve.jar" --main-class Serve -C "$folder" Serve.class
# A network, mounts and processes of their own: whatever happens, all of it ends with this run.
unshare --net --mount --pid --mount-proc --fork --kill-child -- \
    sh -c 'ip link set lo up && mount -t tmpfs none /run && mkdir /run/netns && exec "$@"' sh \
    python3 -B benches/updates/trial.py "$(readlink -f "$narun")" "$folder" "${UPDATES:-100}" "${parts[@]}"
