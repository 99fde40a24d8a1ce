#!/usr/bin/env bash
# Measures how a container image reaches eight hosts with limited links, beside eight pulls from one registry, and what
# an update costs. Prints JSON, one object per line. Takes five minutes. Needs root, and installs the peers from Debian.
#
#   benches/images.sh [spread] [registry] [delta]
#
# NARUN names the binary of narun; without it the release build is made first. ROUNDS sets the repetitions (3).

set -euo pipefail
cd "$(dirname "$0")/.."

. benches/binary.sh
if ! hash busybox docker-registry skopeo tc umoci 2>/dev/null; then
    apt-get update -qq >&2
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
        busybox-static docker-registry iproute2 nftables skopeo umoci >&2
fi

folder=$(mktemp -d -t narun-images-XXXXXX)
trap 'rm -rf "$folder"' EXIT
# The names of the hosts' namespaces are in a private mount, and are removed with it.
mkdir -p /run/netns
# shellcheck disable=SC2016 # expanded by the inner shell
unshare --mount --net sh -c 'mount -t tmpfs tmpfs /run/netns && ip link set lo up && exec "$@"' sh \
    python3 -B benches/blobs/images.py "$(readlink -f "$narun")" "$folder" "${ROUNDS:-3}" "$@"
