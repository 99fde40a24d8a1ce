services:
  app:
    image: localhost/base:1
    hostname: box
    extra_hosts: ["extra:192.0.2.77"]
  read-only:
    image: localhost/base:1
    read_only: true
