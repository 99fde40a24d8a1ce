#!/usr/bin/env bash
# Creates a project with each framework's own generator, runs `narun init` and `narun up`, and fetches a page.
#
#   tests/setup/frameworks.sh NARUN [FRAMEWORK...]
#
# Needs Node.js, pip and their registries. Rails is tested if it is installed. The node listens only on loopback.

set -euo pipefail
narun=$(realpath "$1")
shift
# shellcheck disable=SC2046
(($# > 0)) || set -- django express fastify nest next vite vue $(type -P rails >/dev/null && echo rails)
export NEXT_TELEMETRY_DISABLED=1 CI=1

# generate FRAMEWORK: creates the folder `site`.
generate() {
    case $1 in
    django) pip install --target tools django && mkdir site && PYTHONPATH=tools python3 -m django startproject shop site ;;
    express) npx --yes express-generator --view=pug site ;;
    fastify) npx --yes fastify-cli generate site ;;
    nest) npx --yes @nestjs/cli new site --skip-install --skip-git --package-manager npm ;;
    next) npx --yes create-next-app@latest site --yes --empty --skip-install --disable-git ;;
    vite) npx --yes create-vite@latest site --template react-ts --no-interactive ;;
    vue) npx --yes create-vue@latest site --default ;;
    rails) rails new site --skip-git --skip-javascript ;;
    esac
}

check() {
    local page=/
    # A new Rails project has no route in production.
    [[ $1 != rails ]] || page=/robots.txt
    generate "$1" && cd site && "$narun" init --name "$1" && "$narun" up &&
        curl -q -sSf --noproxy '*' -H "Host: $1.localhost" "http://127.0.0.1:$port$page"
}

work=$(mktemp -d)
chmod 755 "$work"
unset NARUN_API
export NARUN_DATA_DIR=$work/node
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
"$narun" start --listen 127.0.0.1:0 --http off --ingress-http "127.0.0.1:$port" >"$work/log" 2>&1 &
trap '"$narun" stop; chmod -R u+rwX "$work"; rm -rf "$work"' EXIT
until "$narun" status >/dev/null 2>&1; do kill -0 $! && sleep 0.1; done

failed=0
for framework; do
    mkdir "$work/$framework"
    if (cd "$work/$framework" && check "$framework") >"$work/log.$framework" 2>&1 </dev/null; then
        echo "$framework: served"
    else
        tail -n 30 "$work/log.$framework"
        echo "$framework: FAILED"
        failed=1
    fi
    "$narun" down "$framework" -y >/dev/null 2>&1 || true
done
exit "$failed"
