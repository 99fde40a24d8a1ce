services:
  app:
    image: localhost/base:1
    sysctls:
      net.core.somaxconn: 1234
      net.ipv4.ip_local_port_range: 20000 30000
      kernel.msgmax: 4321
      fs.mqueue.msg_max: 17
  other:
    image: localhost/base:1
