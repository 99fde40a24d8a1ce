services:
  web:
    image: localhost/base:1
    command: sh -c 'serve web; exec idle'
    ports: ["8080:80", "127.0.0.1:8081:80"]
  client:
    image: localhost/base:1
