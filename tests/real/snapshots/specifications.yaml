# Between them, these specifications use every field that is stored.
name: web
tag: v1
command: /usr/bin/python3
workingDirectory: /srv/web
args: [app.py, "--port=${NARUN_PORT_HTTP}"]
preDeploy: [sh, -c, migrate]
preStart: [mkdir, -p, cache]
env:
  - {name: MODE, value: production}
  - {name: PASSWORD, valueFromSecret: password}
replicas: 3
constraints: {labels: {zone: a}, platform: linux/amd64, coresMin: 2, memoryMinMB: 512, landlockMin: 3, cgroup: v2}
mode: landlock
landlock:
  shared: true
  stdio: true
  tty: true
  tmp: true
  vminfo: true
  dns: true
  certs: true
  paths: [{path: /srv/web, modes: r}]
  bindPorts: [8080]
  connectPorts: [5432]
  scopeSignals: true
  scopeAbstractSockets: true
enforce: strict
mounts:
  - {path: app.conf, source: {objectStore: app.conf}, mode: "0440", owner: app}
  - {path: key.pem, source: {secret: key}}
onChange: reload
reload: [sh, -c, reload]
volumes: [{name: data, path: data, sizeMB: 100}]
ports: [{name: http}, {name: admin, port: 9000}]
metrics: {port: 9000, path: /stats}
showSecrets: true
user: app
capabilities: [NET_BIND_SERVICE]
memoryMB: 128
memoryMaxMB: 256
cpuCores: 1.5
pidsMax: 64
diskMB: 500
openFilesMax: 4096
cgroupParent: apps.slice
namespaces: [pid, ipc]
restart: on-failure
health: {http: {port: 8080, path: /healthz}, intervalSeconds: 3, timeoutSeconds: 2, retries: 4, startSeconds: 20}
maxUnavailable: 2
stopSignal: SIGINT
stopGraceSeconds: 30
---
name: edge
tag: v2
nodes: [{name: n1, replicas: 2}, {name: n2}]
networkNamespacePath: /run/netns/edge
sockets: [{name: http, address: "*:80"}]
health: {notify: {watchdogSeconds: 10}}
order: start-first
rollback: never
---
name: leader
tag: v3
singleton: true
nonet: true
reach: own
health: {exec: {command: [test, -e, ready]}}
---
name: nightly
tag: v4
runMode: cron
cronSchedule: H 2 * * MON-FRI
cronScope: node
nodes: [{name: all}]
timezone: Europe/Berlin
jobMaxRetries: 2
jobRetryBackoffSeconds: 5
jobTimeoutSeconds: 3600
concurrencyPolicy: allow
catchUp: all
catchUpWindowSeconds: 7200
startingDeadlineSeconds: 120
onNodeLoss: rerun
suspend: true
historyLimit: 50
---
name: report
tag: v5
runMode: job
queue: reports
priority: 5
terminal: 100x30
jobMaxRetries: 1
jobTimeoutSeconds: 60
