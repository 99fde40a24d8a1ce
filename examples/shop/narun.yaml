name: shop
secretsFile: .env                 # POSTGRES_PASSWORD, DB_USER, DB_PASSWORD, REDIS_PASSWORD and SECRET_KEY
env:
  PYTHONPATH: vendor
  DJANGO_SETTINGS_MODULE: shop.settings

build: python3 -m pip install --quiet --target vendor -r requirements.txt
preDeploy: python3 -m django migrate

x-database: &database
  DATABASE_URL: postgres://${DB_USER}:${DB_PASSWORD}@${NARUN_CONNECT_DB_ADDRESS}/postgres

services:
  web:
    # With --preload, gunicorn opens its port only after it has imported the code.
    command: [python3, -m, gunicorn, --preload, --workers=2, --no-control-socket,
              "--bind=127.0.0.1:${NARUN_PORT_HTTP}", shop.wsgi]
    ports: [{name: http}]
    # Without the buffer, each slow upload would occupy one of the two workers.
    routes: [{host: shop.localhost, tls: off, bufferRequests: true}]
    health: {http: {path: /healthz}, intervalSeconds: 5}
    sharedSecrets: [DB_USER, DB_PASSWORD, REDIS_PASSWORD, SECRET_KEY]
    env: *database
    nodes: [{name: n2}]
    connect: [db, redis]
    dependsOn: [db, redis]

  worker:
    command: [python3, -m, shop.worker]
    sharedSecrets: [DB_USER, DB_PASSWORD, REDIS_PASSWORD, SECRET_KEY]
    env: *database
    connect: [db, redis]
    dependsOn: [db, redis]

  stats:
    source: stats
    build: npm ci --omit=dev --no-audit --no-fund
    command: [node, server.js]
    ports: [{name: http}]
    routes: [{host: stats.shop.localhost, tls: off}]
    health: {http: {}}
    sharedSecrets: [REDIS_PASSWORD]
    replicas: 2
    connect: [redis]
    dependsOn: [redis]

  # The databases select only their own passwords, so that no other change restarts them.
  db:
    source: none
    command: /usr/lib/postgresql/15/bin/postgres
    args: [-h, 127.0.0.1, -k, ""]
    ports: [{name: sql}]
    sharedEnv: []
    sharedSecrets: [POSTGRES_PASSWORD]
    env:
      PGDATA: data/db
      PGHOST: 127.0.0.1
      PGPORT: ${NARUN_PORT_SQL}
      PGDATABASE: postgres
      PGUSER: shop
      PGPASSWORD: ${POSTGRES_PASSWORD}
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
    sharedEnv: []
    sharedSecrets: [REDIS_PASSWORD]
    health: {notify: {}}
    volumes: [{name: data, path: data}]
    nodes: [{name: n1}]

  dump:
    source: none
    # One file for each day of the week.
    command: pg_dump --format=custom --file=dumps/new && mv -v dumps/new dumps/$(date +%a).dump
    connect: [db]
    sharedSecrets: [DB_USER, DB_PASSWORD]
    # An argument would show the password to other users of the host.
    env:
      PGHOST: ${NARUN_CONNECT_DB_HOST}
      PGPORT: ${NARUN_CONNECT_DB_PORT}
      PGDATABASE: postgres
      PGUSER: ${DB_USER}
      PGPASSWORD: ${DB_PASSWORD}
    cronSchedule: "0 3 * * *"
    volumes: [{name: dumps, path: dumps}]
    nodes: [{name: n3}]
