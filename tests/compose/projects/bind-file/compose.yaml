services:
  app:
    image: localhost/base:1
    volumes:
      - ./key:/etc/key:ro
      - ./script:/opt/script:ro
      - ./owned:/etc/owned:ro
      - ./state:/etc/state
