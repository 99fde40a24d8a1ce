services:
  app:
    image: localhost/base:1
