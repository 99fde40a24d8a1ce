services:
  client:
    image: localhost/base:1
    command: sh -c 'serve client; exec idle'
  web:
    image: localhost/base:1
    command: sh -c 'serve web; exec idle'
    container_name: container
    environment: [REVISION]
    networks:
      default: {aliases: [alias, dotted.example.test]}
