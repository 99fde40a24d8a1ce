# The dependency becomes healthy only after its dependent has called it.
services:
  db:
    image: localhost/base:1
    command: sh -c 'until [ -s /tmp/call ]; do nc -l -p 5432 >/tmp/call; done; exec idle'
    healthcheck: {test: test -e /dev/shm/idle, interval: 1s, timeout: 5s, retries: 10}
  setup:
    image: localhost/base:1
    command: sh -c 'while sleep 0.5; do echo initialize | nc -w 1 db 5432; done & exec idle'
    depends_on:
      db: {condition: service_started}
