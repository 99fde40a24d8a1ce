services:
  default: {image: "localhost/base:1"}
  option: {image: "localhost/base:1", security_opt: ["no-new-privileges:true"]}
  disabled: {image: "localhost/base:1", security_opt: ["no-new-privileges:false"]}
  user: {image: "localhost/base:1", user: app}
  image-user: {image: "localhost/user:1"}
  image-user-option: {image: "localhost/user:1", security_opt: [no-new-privileges]}
