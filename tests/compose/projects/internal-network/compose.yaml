services:
  db:
    image: localhost/base:1
    command: sh -c 'serve db; exec idle'
    networks: [back]
  web:
    image: localhost/base:1
    command: sh -c 'serve web; exec idle'
    networks: [front, back]
networks:
  front:
  back: {internal: true}
