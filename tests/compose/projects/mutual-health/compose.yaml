# Each health check calls the other service.
services:
  left:
    image: localhost/base:1
    command: sh -c 'serve left; exec idle'
    healthcheck: {test: fetch right >/tmp/new && mv /tmp/new /tmp/checked, interval: 1s, timeout: 5s, retries: 10}
  right:
    image: localhost/base:1
    command: sh -c 'serve right; exec idle'
    healthcheck: {test: fetch left >/tmp/new && mv /tmp/new /tmp/checked, interval: 1s, timeout: 5s, retries: 10}
