services:
  app:
    image: localhost/base:1
    devices: ["/dev/zero:/dev/source", "/dev/null:/dev/nested/sink:rw"]
