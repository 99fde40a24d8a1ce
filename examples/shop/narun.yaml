name: shop
secretsFile: .env                 # PGPASSWORD, REDIS_PASSWORD and SECRET_KEY
env:
  PGUSER: shop
  PGDATABASE: postgres
  PYTHONPATH: vendor
  DJANGO_SETTINGS_MODULE: shop.settings

build: python3 -m pip install --quiet --target vendor -r requirements.txt
preDeploy: python3 -m django migrate

services:
  web:
    # With --preload, gunicorn reports that it is ready only after it has imported the code.
    command: [python3, -m, gunicorn, --preload, --workers=2, --no-control-socket,
              "--bind=127.0.0.1:${NARUN_PORT_HTTP}", shop.wsgi]
    ports: [{name: http}]
    routes: [{host: shop.localhost, tls: off}]
    order: start-first
    health: {notify: {}, intervalSeconds: 5}
    nodes: [{name: n2}]
    connect: [db, redis]
    dependsOn: [db, redis]

  worker:
    command: [python3, -m, shop.worker]
    connect: [db, redis]
    dependsOn: [db, redis]

  stats:
    source: stats
    build: npm ci --omit=dev --no-audit --no-fund
    command: [node, server.js]
    ports: [{name: http}]
    routes: [{host: stats.shop.localhost, tls: off}]
    health: {http: {}}
    replicas: 2
    connect: [redis]
    dependsOn: [redis]

  db:
    source: none
    command: /usr/lib/postgresql/15/bin/postgres
    args: [-h, 127.0.0.1, -k, ""]
    ports: [{name: sql}]
    env: {PGDATA: data/db, PGHOST: 127.0.0.1, PGPORT: "${NARUN_PORT_SQL}"}
    preStart:
      - sh
      - -ec
      - |
        test -d "$PGDATA" && exit
        echo "$PGPASSWORD" | /usr/lib/postgresql/15/bin/initdb -U "$PGUSER" -A scram-sha-256 --pwfile=/dev/stdin
    health: {exec: {command: [pg_isready]}}
    stopSignal: SIGINT            # SIGTERM waits for clients
    volumes: [{name: data, path: data}]
    nodes: [{name: n1}]

  redis:
    source: none
    command: redis-server --bind 127.0.0.1 --port $NARUN_PORT_REDIS --requirepass "$REDIS_PASSWORD"
      --dir data --appendonly yes --supervised systemd
    ports: [{name: redis}]
    health: {notify: {}}
    volumes: [{name: data, path: data}]
    nodes: [{name: n1}]

  dump:
    source: none
    # One file for each day of the week.
    command: pg_dump --format=custom --file=dumps/new && mv -v dumps/new dumps/$(date +%a).dump
    connect: [db]
    env: {PGHOST: "${NARUN_CONNECT_DB_HOST}", PGPORT: "${NARUN_CONNECT_DB_PORT}"}
    cronSchedule: "0 3 * * *"
    volumes: [{name: dumps, path: dumps}]
    nodes: [{name: n3}]
