services:
  db:
    image: localhost/base:1
    command: sh -c 'sleep 2; echo db >>/host/order; exec idle'
    healthcheck: {test: test -e /dev/shm/idle, interval: 1s, timeout: 5s, retries: 60}
    volumes: ["${HOST_DIRECTORY}:/host"]
  migration:
    image: localhost/base:1
    command: sh -c 'sleep 1; echo migration >>/host/order'
    depends_on:
      db: {condition: service_healthy}
    volumes: ["${HOST_DIRECTORY}:/host"]
  web:
    image: localhost/base:1
    command: sh -c 'echo web >>/host/order; exec idle'
    depends_on:
      migration: {condition: service_completed_successfully}
    volumes: ["${HOST_DIRECTORY}:/host"]
