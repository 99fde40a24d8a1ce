services:
  failing:
    image: localhost/base:1
    command: sh -c 'echo run >>/host/failing; exit 3'
    volumes: ["${HOST_DIRECTORY}:/host"]
  succeeding:
    image: localhost/base:1
    command: sh -c 'echo run >>/host/succeeding'
    volumes: ["${HOST_DIRECTORY}:/host"]
  # Succeeds in its third run. Its restarts take longer than a wrong restart of the others would.
  retried:
    image: localhost/base:1
    command: sh -c 'sleep 1; echo run >>/host/retried; [ $$(wc -l </host/retried) -ge 3 ] && exec idle'
    restart: on-failure
    volumes: ["${HOST_DIRECTORY}:/host"]
