# Unlike /dev/null, this device is closed to a container unless the file lists it.
services:
  vpn:
    image: localhost/base:1
    cap_add: [NET_ADMIN]
    devices: [/dev/net/tun]
  other:
    image: localhost/base:1
