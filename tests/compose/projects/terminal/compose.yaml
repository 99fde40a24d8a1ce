# The shell reads its input, and exits at the end of it.
services:
  shell:
    image: localhost/base:1
    command: sh
    stop_grace_period: 1s
    tty: true
    stdin_open: true
  report:
    image: localhost/base:1
    command:
      - sh
      - -c
      - |
        for stream in 0 1 2; do test -t $$stream && echo $$stream >>/tmp/terminals; done
        echo $$TERM >/tmp/term
        exec idle
    tty: true
    stdin_open: true
