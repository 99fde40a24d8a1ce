x-report: &report sh -c 'env >/tmp/env; pwd >/tmp/directory; umask >/tmp/umask; echo $$$$ >/tmp/pid; exec idle'
services:
  default:
    image: localhost/base:1
    command: *report
  image:
    image: localhost/configured:1
    command: *report
    env_file: [variables.env]
    environment: {OVERRIDDEN: compose, EMPTY: "", SPACES: "a  b", DOLLAR: "$$HOME"}
  changed:
    image: localhost/configured:1
    entrypoint: [env, FROM_ENTRYPOINT=compose]
    command: *report
    working_dir: /not/in/image
    hostname: box
    init: true
