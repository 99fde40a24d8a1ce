#!/usr/bin/env bash
# Runs both parts of the tutorial as an ordinary user without cgroups, and the second part, which differs for root, as
# root too. Needs root, and the programs that the tutorial names.
#
#   scripts/check-tutorials.sh NARUN [--update | --bad-releases]
#
# Each run has a network with only loopback, so that its servers and fixed ports cannot meet those of this machine. The
# shop's dependencies are downloaded first, and reach its builds through the settings of pip and npm that the tutorial
# passes on. `--update` replaces the sample output with that of root. `--bad-releases` runs check-bad-releases.py
# instead of the tutorial.

set -euo pipefail
repository=$(cd "$(dirname "$0")/.." && pwd)

work=$(mktemp -d -t narun-tutorials.XXXXXX)
trap 'rm -rf "$work"' EXIT

# The Python that builds find, so that the wheels fit it.
/usr/bin/python3 -m pip download --quiet --dest "$work/wheels" -r "$repository/examples/shop/requirements.txt"
# The registry is part of the keys in npm's cache.
npm_config_registry=$(npm config get registry)
export npm_config_registry npm_config_cache=$work/npm
cp "$repository"/examples/shop/stats/package{,-lock}.json "$work"
npm ci --prefix "$work" --omit=dev --no-audit --no-fund
export PIP_NO_INDEX=1 PIP_FIND_LINKS=$work/wheels npm_config_offline=true

# The checkout and the build directory may be private.
git -C "$repository" ls-files -z docs examples scripts | tar -C "$repository" --null -T - -c | tar -C "$work" -x
cp "$1" "$work/narun"
chown -R nobody "$work"

isolated() { unshare --net sh -c 'ip link set lo up && exec "$@"' sh "$@"; }

as_root() { isolated "$repository/scripts/check-tutorial.py" "$@"; }

as_nobody() {
    isolated setpriv --reuid nobody --regid nogroup --clear-groups env -C "$work" HOME="$work" PATH=/usr/bin:/bin \
        scripts/check-tutorial.py "$@" narun
}

if [[ ${2-} == --bad-releases ]]; then
    isolated "$repository/scripts/check-bad-releases.py" "$1"
    exit
elif [[ ${2-} == --update ]]; then
    as_root --part 1 "$@"
else
    as_nobody --part 1
    as_nobody --part 2
fi
as_root --part 2 "$@"
