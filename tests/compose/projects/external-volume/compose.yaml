services:
  app:
    image: localhost/base:1
    environment: [REVISION]
    volumes: ["data:/data"]
volumes:
  data: {external: true, name: kept}
