services:
  server:
    image: localhost/base:1
    dns: [192.0.2.53]
  search:
    image: localhost/base:1
    command: sh -c 'serve search; exec idle'
    dns_search: [example.test]
