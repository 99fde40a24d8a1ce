"""The time and the disk space for deploys of a folder in which one file changes, beside rsync."""

import os
import statistics
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from host import output
from nodes import Cluster
from results import NARUN, STAMP, record, record_version, run_parts, size
from stamps import Stamps

DIRECTORIES, FILES = size(200, 2), size(4_000, 20)
FILE_LEN = 40 * 2**20 // 4_000
REVISIONS = size(6, 2)


def disk_bytes(path: Path) -> int:
    """Allocated space. Hard links count once."""
    # `du` fails if a file is removed while it runs, but still prints the total.
    return int(subprocess.run(["du", "-sB1", path], capture_output=True, text=True, check=False).stdout.split()[0])


def revisions(app: Path) -> Iterator[int]:
    """Fills `app` with incompressible files, and then changes one of them for each further revision."""
    for index in range(FILES - 1):
        directory = app / str(index % DIRECTORIES)
        directory.mkdir(parents=True, exist_ok=True)
        (directory / str(index)).write_bytes(os.urandom(FILE_LEN))
    os.sync()
    for number in range(REVISIONS):
        (app / "version").write_bytes(f"v{number}\n".encode() + os.urandom(FILE_LEN))
        yield number


def report(who: str, seconds: list[float], disk: list[int]) -> None:
    record("folders.time", statistics.median(seconds[1:]), "s", who)
    record("folders.disk", (disk[-1] - disk[0]) / (REVISIONS - 1), "B", who)


def narun() -> None:
    stamps, app, seconds, disk = Stamps("stamps"), Path("app").resolve(), [], []
    command = f"read -r version <version; exec {STAMP} {stamps.path} $version stay"
    with Cluster(NARUN, "nodes", 3) as cluster:
        for number in revisions(app):
            spec, began = (
                {"name": "web", "tag": f"v{number}", "nodes": [{"name": "n2"}], "command": command},
                time.time(),
            )
            cluster.first.deploy(spec, app, "--wait")
            seconds.append(stamps.wait(f"v{number}") - began)
            disk.append(disk_bytes(cluster.nodes[1].data))
    report("narun", seconds, disk)


def rsync() -> None:
    record_version("rsync", "rsync", "--version")
    app, kept, seconds, disk = Path("source"), Path("kept").resolve(), [], []
    kept.mkdir()
    for number in revisions(app):
        previous = [f"--link-dest={kept / str(number - 1)}"] if number else []
        began = time.monotonic()
        output("rsync", "-a", "--modify-window=-1", *previous, f"{app}/.", kept / str(number))
        seconds.append(time.monotonic() - began)
        disk.append(disk_bytes(kept))
    report("rsync", seconds, disk)


if __name__ == "__main__":
    run_parts(narun, rsync)
