"""A random test of real narun binaries, from the outside. `tests/chaos/run --help` shows how to start it.

A run tests clusters, one after the other. A seed determines a cluster's `settings` and its `plan`: a list of `steps`.
A step performs `operations`, possibly during `faults`, heals the faults, and applies the `checks`. A failed check
fails the run, unless `known` lists it.

| Modules                              | Job                                                              |
|--------------------------------------|------------------------------------------------------------------|
| `isolation`, `network`, `hosts`      | The namespaces, cgroups and disks of a run                       |
| `programs`, `buckets`                | narun, PostgreSQL and MinIO                                      |
| `app`, `shop`, `setup`               | The app's file, its programs, and its first deploy               |
| `cluster`, `clients`, `monitor`      | The CLI, the visitors, and what narun reports                    |
| `world`                              | All of these for one cluster, and what the operator expects      |
| `timeline`, `matching`, `report`     | How a failure is described, recognized and printed               |

A seed repeats the steps, but not their timing or narun's placement. Adding an operation, a fault or a setting changes
the steps of some seeds, so check the seeds in `known` and that of CI afterwards.
"""
