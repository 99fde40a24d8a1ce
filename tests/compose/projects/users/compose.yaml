services:
  default: {image: "localhost/base:1"}
  image: {image: "localhost/user:1"}
  name: {image: "localhost/base:1", user: app}
  names: {image: "localhost/base:1", user: "app:audio"}
  number: {image: "localhost/base:1", user: "472"}
  unknown-number: {image: "localhost/base:1", user: "1234"}
  numbers: {image: "localhost/base:1", user: "1000:2000"}
  root: {image: "localhost/user:1", user: root}
