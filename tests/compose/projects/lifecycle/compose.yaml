services:
  app:
    image: localhost/base:1
    command: sh -c 'echo start >>/data/starts; exec idle'
    environment: [REVISION]
    volumes: ["app:/data"]
  dependent:
    image: localhost/base:1
    command: sh -c 'echo start >>/data/starts; exec idle'
    depends_on: [app]
    volumes: ["dependent:/data"]
volumes: {app: {}, dependent: {}}
