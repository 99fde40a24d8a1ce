services:
  app:
    image: localhost/base:1
    environment: [REVISION]
    volumes: [/seed]
