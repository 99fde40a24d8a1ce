services:
  app:
    image: localhost/base:1
    environment: [REVISION]
    volumes: ["./site:/site", "./settings:/settings:ro"]
