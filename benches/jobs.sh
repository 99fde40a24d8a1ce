#!/usr/bin/env bash
# Takes the figures of jobs with real nodes on this machine, beside task-spooler and rq with Redis. Prints JSON, an object a line. A few
# minutes; leave the machine alone meanwhile. As root it installs the peers from Debian.
#
#   benches/jobs.sh [rate] [first] [queued] [keys] [workflows] [spooler] [rq]
#
# NARUN names the binary of narun; without it the release build is made first. JOBS says how many jobs are run (10000), QUEUED how many wait
# in the long queue (100000).

set -euo pipefail
cd "$(dirname "$0")/.."

. benches/binary.sh
for program in redis-server rq tsp; do
    command -v "$program" >/dev/null && continue
    {
        export DEBIAN_FRONTEND=noninteractive
        apt-get update -qq
        apt-get install -y -qq --no-install-recommends python3 python3-rq redis-server task-spooler
    } >&2
    break
done

folder=$(mktemp -d -t narun-jobs-XXXXXX)
trap 'rm -rf "$folder"' EXIT
ulimit -n 20000
python3 -B benches/jobs/jobs.py "$(readlink -f "$narun")" "$folder" "${JOBS:-10000}" "${QUEUED:-100000}" "$@"
