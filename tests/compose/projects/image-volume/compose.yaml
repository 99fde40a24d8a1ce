# The image has a VOLUME with files, and one that no layer has.
services:
  app:
    image: localhost/volume:1
    environment: [REVISION]
  read-only:
    image: localhost/volume:1
    read_only: true
