services:
  root: {image: "localhost/base:1", group_add: [audio, "3000"]}
  name: {image: "localhost/base:1", group_add: [audio, "3000"], user: app}
  numbers: {image: "localhost/base:1", group_add: [audio, "3000"], user: "1000:2000"}
