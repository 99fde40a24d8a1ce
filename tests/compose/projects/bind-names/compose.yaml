services:
  app:
    image: localhost/base:1
    volumes: ["./a/b:/slash", "./a-b:/hyphen"]
