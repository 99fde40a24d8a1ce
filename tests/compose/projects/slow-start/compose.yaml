# The first start takes several times as long as the health check allows, as the first import of a database can.
services:
  db:
    image: localhost/base:1
    command:
      - sh
      - -c
      - |
        echo start >>/data/starts
        [ -e /data/rows ] || for row in $$(seq 12); do echo $$row >>/data/rows; sleep 1; done
        exec idle
    healthcheck: {test: test -e /dev/shm/idle, interval: 1s, timeout: 5s, retries: 2}
    restart: unless-stopped
    volumes: ["data:/data"]
volumes:
  data:
