# The hard limits are low, because raising one needs a capability that the test may lack.
services:
  pairs:
    image: localhost/base:1
    ulimits:
      nofile: {soft: 1500, hard: 3000}
      nproc: {soft: 5000, hard: 6000}
      memlock: {soft: 32768, hard: 65536}
  single:
    image: localhost/base:1
    ulimits: {nofile: 2000}
