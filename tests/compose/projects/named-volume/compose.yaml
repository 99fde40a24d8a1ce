services:
  app:
    image: localhost/base:1
    environment: [REVISION]
    volumes:
      - filled:/seed
      - empty:/empty
      - new:/new
      - inner:/new/inner
  no-copy:
    image: localhost/base:1
    volumes:
      - {type: volume, source: not-filled, target: /seed, volume: {nocopy: true}}
  user:
    image: localhost/base:1
    user: app
    volumes: ["of-user:/new"]
volumes: {filled: {}, empty: {}, new: {}, inner: {}, not-filled: {}, of-user: {}}
