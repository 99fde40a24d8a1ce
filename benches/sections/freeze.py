"""How long a snapshot freezes PostgreSQL under pgbench, beside the time that b3sum needs for the changed files."""

import json
import os
import signal
import subprocess
import time
from pathlib import Path

from host import Failed, background, output, until
from nodes import Cluster, Node
from results import NARUN, record, run_parts, size

# pgbench's scale of 70 makes a database of 1 GiB.
SCALE = size(70, 1)
ROUNDS = size(3, 1)
CLIENTS = 4
# The load modifies the large tables again within this time.
LOAD_BEFORE_S = size(4, 1)

# The two commands record which files change between the start of the first pass and the end of the freeze.
BACKUP = {
    "freezeMaxSeconds": 600,
    "before": ["touch", "began"],
    "after": ["sh", "-c", "find data/ -type f -newer began -fprintf changed '%P\\n' || true"],
}
SPEC = {
    "name": "db",
    "user": "postgres",
    "stopSignal": "SIGINT",
    "volumes": [{"name": "data", "path": "data", "backup": BACKUP}],
}
SERVER = """#!/bin/sh
{bin}/initdb --no-sync --auth trust -D data/pg >/dev/null && exec {bin}/postgres -D data/pg -h 127.0.0.1 -k ''
"""


def snapshot(node: Node, load: "subprocess.Popen[bytes]") -> tuple[float, float]:
    """Returns the duration of the freeze, and that of b3sum."""
    time.sleep(LOAD_BEFORE_S)
    (taken,) = json.loads(node.cli("volume", "snapshot", "db-0", "-o", "json"))
    if load.poll() is not None:
        raise Failed("pgbench has exited")
    # b3sum gets an idle machine, as the last pass of the snapshot does.
    load.send_signal(signal.SIGSTOP)
    names = next(node.data.glob("instances/**/changed")).read_text().splitlines()
    files = [path for path in (node.data / "volumes/db-0/data" / name for name in names) if path.exists()]
    began = time.monotonic()
    output("b3sum", "--no-mmap", "--num-threads", "1", *files)
    hashed = time.monotonic() - began
    load.send_signal(signal.SIGCONT)
    return taken["paused_ms"] / 1000, hashed


def measure() -> None:
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/pgbench")).parent
    Path("server").write_text(SERVER.format(bin=programs))
    os.environ.update(PGHOST="127.0.0.1", PGPORT="5432", PGUSER="postgres")
    with Cluster(NARUN, "nodes", 1) as cluster:
        cluster.first.deploy(SPEC, "./server", "--wait")
        until("PostgreSQL is ready", lambda: subprocess.call([programs / "pg_isready", "-q"]) == 0, every=0.2)
        output(programs / "pgbench", "--initialize", "--quiet", "--scale", str(SCALE))
        with background(programs / "pgbench", "--client", str(CLIENTS), "--time", "86400") as load:
            rounds = [snapshot(cluster.first, load) for _ in range(ROUNDS)]
        frozen, hashed = sorted(rounds, key=lambda pair: pair[0] / pair[1])[ROUNDS // 2]
        record("freeze.time", frozen, "s")
        record("freeze.time", hashed, "s", "b3sum")
        # A clean shutdown would write a checkpoint first.
        cluster.first.kill()


if __name__ == "__main__":
    run_parts(measure)
