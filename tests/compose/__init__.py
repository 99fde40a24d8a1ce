"""A differential test of narun and Docker Compose. `tests/compose/run --help` shows how to start it.

Each folder in `projects/` has a Compose file and an `observations.toml`, whose format `project` describes. Docker and
narun are the two sides. Each side runs every project on a host of its own, and yields a text for each observation. A
text that differs fails the test, unless `known` lists it.

| Modules                         | Job                                                                         |
|---------------------------------|-----------------------------------------------------------------------------|
| `isolation`, `host`, `outside`  | The namespaces of a side, its mounts and network, and the servers beyond it |
| `programs`, `images`            | The binaries, and the busybox images with the scripts in `tools/`           |
| `side`, `docker`, `narun`       | The commands that correspond to each other                                  |
| `project`, `observer`, `worker` | What is observed, and when                                                  |
| `comparison`, `known`           | Which differences fail the test                                             |

Keep a project to one subject, because a refused key hides the project's other observations. An observation must not
print what is arbitrary, such as the address or the ID of a container.
"""
