services:
  writer:
    image: localhost/base:1
    environment: [REVISION]
    volumes: ["data:/seed"]
  second-writer:
    image: localhost/base:1
    depends_on: [writer]
    volumes: ["data:/data"]
  reader:
    image: localhost/base:1
    depends_on: [writer]
    volumes: ["data:/data:ro"]
volumes:
  data:
