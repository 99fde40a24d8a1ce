#!/bin/sh
# Runs the node of a container. The arguments are options of `narun start`.
#
# A node that belongs to no cluster yet joins with the ticket in the file that NARUN_TICKET_FILE names, and waits for
# that file. Without the variable, or with NARUN_FOUNDER=true while the file is missing, it creates a new cluster.

set -eu
# A failed join leaves files too, and `narun start` would then create a second cluster.
member=${NARUN_DATA_DIR:-/var/lib/narun}/is-member
ticket=${NARUN_TICKET_FILE-}

if [ ! -e "$member" ]; then
    if [ -n "$ticket" ] && { [ -s "$ticket" ] || [ "${NARUN_FOUNDER-}" != true ]; }; then
        [ -s "$ticket" ] || echo "waiting for a ticket in $ticket" >&2
        until [ -s "$ticket" ]; do
            sleep 1
        done
        narun join "$(cat "$ticket")" --no-start "$@"
    fi
    mkdir -p "$(dirname "$member")"
    touch "$member"
fi
exec narun start "$@"
