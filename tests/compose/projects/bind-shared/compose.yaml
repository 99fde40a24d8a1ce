services:
  writer:
    image: localhost/base:1
    volumes: ["./data:/data"]
  reader:
    image: localhost/base:1
    volumes: ["./data:/data:ro"]
