#!/usr/bin/env bash
# Takes the figures of transfers with real nodes on hosts with limited links, beside nginx and Transmission. Prints JSON,
# an object a line. A quarter of an hour; leave the machine alone meanwhile. Needs root, and installs the peers from Debian.
#
#   benches/blobs.sh [swarm] [cron] [delta] [loopback] [nginx] [torrent]
#
# NARUN names the binary of narun; without it the release build is made first. NODES says how many hosts take part
# ("8 16"), ROUNDS how often narun is measured (5).

set -euo pipefail
cd "$(dirname "$0")/.."

. benches/binary.sh
if ! hash curl nft nginx tc transmission-cli 2>/dev/null; then
    apt-get update -qq >&2
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends curl iproute2 nftables nginx-light transmission-cli >&2
fi

folder=$(mktemp -d -t narun-blobs-XXXXXX)
trap 'rm -rf "$folder"' EXIT
# The hosts' names are in a mount of their own, and end with it.
mkdir -p /run/netns
# shellcheck disable=SC2016 # expanded by the inner shell
unshare --mount --net sh -c 'mount -t tmpfs tmpfs /run/netns && ip link set lo up && exec "$@"' sh \
    python3 -B benches/blobs/blobs.py "$(readlink -f "$narun")" "$folder" "${NODES:-8 16}" "${ROUNDS:-5}" "$@"
