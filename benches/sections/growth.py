"""Memory and disk use of three nodes while they run three times as many jobs as their queue keeps.

`benches/all.sh growth` runs 30,000 jobs, and fails if a figure grows by 10% during the last 10,000. These are the sums
over the three nodes, with the build of `scripts/test.sh -O` on two cores:

| After       | Anonymous memory of the nodes | Disk space | Files  | Directories |
|-------------|-------------------------------|------------|--------|-------------|
| 10,000 jobs | 196 MiB                       | 287 MiB    | 30,085 | 30,063      |
| 20,000 jobs | 255 MiB                       | 365 MiB    | 34,830 | 34,773      |
| 30,000 jobs | 260 MiB                       | 371 MiB    | 33,741 | 33,657      |
"""

import os
import time
from pathlib import Path

from host import Failed, memory
from nodes import Cluster
from results import NARUN, Unit, record, run_parts, size

from sections.jobs import JOB, require_success, submit, wait_for_jobs

# The default retention of a queue.
KEPT = size(10_000, 20)
# The limit on the growth during the last third of the jobs, in percent. Tiny sizes never reach the plateau.
GROWTH_MAX = size(10, 1_000)
SAMPLES_PER_THIRD = 2
# The jobs that are submitted at once. A long queue would hide growth behind the peak that it causes.
BATCH = size(250, 10)
SLOTS = 2
# Two rounds of log copies.
SETTLE_S = 4

UNITS: dict[str, Unit] = {"node": "B", "keeper": "B", "bytes": "B", "files": "", "directories": ""}


def disk_use(top: Path) -> dict[str, int]:
    """Counts allocated blocks, because most logs are much smaller than a block."""
    use = {"bytes": 0, "files": 0, "directories": 0}
    for folder, directories, files in os.walk(top):
        use["files"] += len(files)
        use["directories"] += len(directories)
        for name in directories + files:
            try:
                use["bytes"] += os.lstat(os.path.join(folder, name)).st_blocks * 512
            except FileNotFoundError:
                pass
    return use


def sample(cluster: Cluster) -> dict[str, int]:
    """The sums over all nodes."""
    time.sleep(SETTLE_S)
    return {
        "node": memory([node.process.pid for node in cluster.nodes], "Anonymous"),
        "keeper": memory([node.keeper() for node in cluster.nodes], "Anonymous"),
        **disk_use(cluster.first.data.parent),
    }


def plateau() -> None:
    samples = []
    with Cluster(NARUN, "growth", 3, slots=SLOTS) as cluster:
        cluster.first.cli("queue", "set", "default", "--keep", str(KEPT))
        for number in range(1, 3 * SAMPLES_PER_THIRD + 1):
            for batch in range(KEPT // SAMPLES_PER_THIRD // BATCH):
                submit(cluster.nodes[batch % 3], BATCH, JOB | {"command": "/bin/echo", "args": ["hello"]})
                wait_for_jobs(cluster.first)
            samples.append(sample(cluster))
            for name, value in samples[-1].items():
                record(f"growth.{name}.{number}", value, UNITS[name])
        require_success(cluster.first)
    before, after = samples[-1 - SAMPLES_PER_THIRD], samples[-1]
    growth = {name: 100 * (after[name] / before[name] - 1) for name in UNITS}
    for name, percent in growth.items():
        record(f"growth.{name}", percent, "%")
    if growing := [name for name, percent in growth.items() if percent >= GROWTH_MAX]:
        raise Failed(f"no plateau: {', '.join(growing)}")


if __name__ == "__main__":
    run_parts(plateau)
