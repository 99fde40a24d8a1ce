services:
  app:
    image: localhost/base:1
    tmpfs: [/scratch, /empty, "/sized:size=2m,mode=770"]
    volumes:
      - {type: tmpfs, target: /long, tmpfs: {size: 3145728}}
