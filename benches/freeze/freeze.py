"""Measures the freeze of a snapshot of PostgreSQL under pgbench. `benches/freeze.sh` runs this file."""

import argparse
import json
import os
import signal
import statistics
import subprocess
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent / "cron"))

from nodes import Cluster, Node, until

CLIENTS = 4
# Long enough for the load to modify the large tables again.
LOAD_BEFORE_S = 5

# The commands record which files change between the start of the first pass and the end of the freeze.
SPEC = """
name: db
tag: v1
user: postgres
stopSignal: SIGINT
volumes:
  - name: data
    path: data
    backup:
      freezeMaxSeconds: 600
      before: [touch, began]
      after: [sh, -c, "find data/ -type f -newer began -fprintf changed '%P\\\\n' || true"]
"""

SERVER = """#!/bin/sh
{programs}/initdb --no-sync --auth trust -D data/pg >/dev/null && exec {programs}/postgres -D data/pg -h 127.0.0.1 -k ''
"""


def report(what: str, **figures: object) -> None:
    print(json.dumps({"what": what, **figures}), flush=True)


def narun(node: Node, *words: str) -> str:
    command = [node.binary, *words, "--data-dir", node.data]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def measure(node: Node, load: subprocess.Popen[bytes]) -> float:
    """Takes one snapshot, and returns the ratio of its freeze to the time of b3sum."""
    time.sleep(LOAD_BEFORE_S)
    snapshot = json.loads(narun(node, "volume", "snapshot", "db-0", "-o", "json"))[0]
    # b3sum gets an idle machine, as the last pass does.
    load.send_signal(signal.SIGSTOP)
    names = next(node.data.glob("instances/**/changed")).read_text().splitlines()
    files = [path for path in (node.data / "volumes/db-0/data" / name for name in names) if path.exists()]
    changed = sum(path.stat().st_size for path in files)
    began = time.monotonic()
    subprocess.run(["b3sum", "--no-mmap", "--num-threads", "1", *files], check=True, stdout=subprocess.DEVNULL)
    hashed_s = time.monotonic() - began
    load.send_signal(signal.SIGCONT)
    frozen_s: float = snapshot["paused_ms"] / 1000
    sizes = {"volume_mib": snapshot["size"] >> 20, "changed_mib": changed >> 20, "added_mib": snapshot["added"] >> 20}
    report("snapshot", **sizes, frozen_s=frozen_s, b3sum_s=round(hashed_s, 3), ratio=round(frozen_s / hashed_s, 2))
    return frozen_s / hashed_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("narun")
    parser.add_argument("folder", type=Path)
    parser.add_argument("scale")
    parser.add_argument("rounds", type=int)
    options = parser.parse_args()
    os.chdir(options.folder)
    options.folder.chmod(0o755)
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/pgbench")).parent
    Path("db.yaml").write_text(SPEC)
    Path("db.sh").write_text(SERVER.format(programs=programs))
    os.environ.update(PGHOST="127.0.0.1", PGPORT="5432", PGUSER="postgres")
    with Cluster(options.narun, options.folder / "nodes", 1, options=["--http", "off"]) as cluster:
        node = cluster.nodes[0]
        narun(node, "deploy", "--config", "db.yaml", "db.sh", "--wait")
        until("PostgreSQL", lambda: subprocess.run([programs / "pg_isready", "-q"], check=False).returncode == 0)
        subprocess.run([programs / "pgbench", "--initialize", "--quiet", "--scale", options.scale], check=True)
        command = [str(programs / "pgbench"), "--client", str(CLIENTS), "--time", "86400"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as load:
            try:
                ratios = [measure(node, load) for _ in range(options.rounds)]
            finally:
                load.kill()
        report("freeze to b3sum", median=round(statistics.median(ratios), 2), worst=round(max(ratios), 2))


main()
