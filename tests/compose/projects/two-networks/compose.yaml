services:
  proxy:
    image: localhost/base:1
    command: sh -c 'serve proxy; exec idle'
    networks: [front]
    volumes: ["${HOST_DIRECTORY}:/host"]
  web:
    image: localhost/base:1
    command: sh -c 'serve web; exec idle'
    networks: [front, back]
  db:
    image: localhost/base:1
    command: sh -c 'serve db; exec idle'
    networks: [back]
    volumes: ["${HOST_DIRECTORY}:/host"]
networks: {front: {}, back: {}}
