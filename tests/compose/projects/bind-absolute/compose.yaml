services:
  writer:
    image: localhost/base:1
    environment: [REVISION]
    volumes: ["${HOST_DIRECTORY}/missing:/data"]
  reader:
    image: localhost/base:1
    volumes: ["${HOST_DIRECTORY}/missing:/data:ro"]
