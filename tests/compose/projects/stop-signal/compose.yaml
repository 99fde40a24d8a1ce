x-service: &service
  image: localhost/base:1
  command:
    - sh
    - -c
    - |
      for signal in TERM INT USR2; do trap "echo $$signal >>/data/signals; exit" $$signal; done
      touch /data/signals /dev/shm/idle
      sleep 86400 &
      wait
services:
  default: {<<: *service, volumes: ["default:/data"]}
  image: {<<: *service, volumes: ["image:/data"], image: "localhost/configured:1"}
  changed: {<<: *service, volumes: ["changed:/data"], image: "localhost/configured:1", stop_signal: SIGINT}
  init: {<<: *service, volumes: ["init:/data"], init: true}
volumes: {default: {}, image: {}, changed: {}, init: {}}
