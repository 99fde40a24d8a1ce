#!/usr/bin/env bash
# Measures the proxy beside nginx, HAProxy, Caddy and Traefik: CPU time per request, also to an instance on another
# host, and memory with 10,000 connections. Prints one JSON object per line. Takes about ten minutes on an otherwise
# idle machine. Needs root, for network namespaces.
#
#   benches/traffic.sh [cpu] [memory]
#
# NARUN names the binary; without it, the release build is made first. PROXIES selects the proxies, as in "narun nginx".
# CONNECTIONS changes the number of connections. Traefik is measured if it is in PATH (conda-forge has it).

set -euo pipefail
cd "$(dirname "$0")/.."

[[ $EUID == 0 ]] || {
    echo "traffic.sh: only root may create network namespaces" >&2
    exit 1
}
parts=("$@")
((${#parts[@]} > 0)) || parts=(cpu memory)

. benches/binary.sh
for program in curl h2load ip nft nginx openssl python3; do
    command -v "$program" >/dev/null || {
        echo "traffic.sh: $program is missing" >&2
        echo "apt-get install caddy curl haproxy iproute2 nftables nghttp2-client nginx-light openssl python3" >&2
        exit 1
    }
done

folder=$(mktemp -d -t narun-traffic-XXXXXX)
trap 'rm -rf "$folder"' EXIT
chmod 755 "$folder"
ulimit -n "$(ulimit -Hn)"
# The run has its own network, mounts and processes, so it reaches nothing else and leaves nothing behind.
unshare --net --mount --pid --mount-proc --fork --kill-child -- \
    sh -c 'ip link set lo up && mount -t tmpfs none /run && mkdir /run/netns && exec "$@"' sh \
    python3 -B benches/traffic/compare.py "$(readlink -f "$narun")" "$folder" "${parts[@]}"
