services:
  default: {image: "localhost/base:1"}
  changed: {image: "localhost/base:1", cap_add: [NET_ADMIN], cap_drop: [CHOWN, NET_RAW, MKNOD]}
  none: {image: "localhost/base:1", cap_drop: [ALL]}
  only: {image: "localhost/base:1", cap_drop: [ALL], cap_add: [NET_BIND_SERVICE, SETUID]}
  user: {image: "localhost/base:1", user: app}
  user-added: {image: "localhost/base:1", user: app, cap_drop: [ALL], cap_add: [NET_ADMIN]}
