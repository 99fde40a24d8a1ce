"""Snapshots of narun and of restic, of the same files and to the same disk."""

import filecmp
import json
import os
import random
import sqlite3
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from host import Failed, Word, until
from nodes import Cluster, Node
from results import NARUN, record, record_version, run_parts, size

LARGE_MIB = size(2048, 8)
FILES = size(100_000, 200)
DATABASE_MIB = size(256, 4)
# PostgreSQL's page size.
PAGE = 8192
# narun reads a file again if it was younger than two seconds when it was last read.
SETTLE_S = 3


class Cost(NamedTuple):
    seconds: float
    peak_bytes: int
    output: str


def run(*command: Word) -> Cost:
    """Runs a command, after all earlier writes have reached the disk."""
    os.sync()
    began = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        printed = process.stdout.read() if process.stdout else ""
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise Failed(f"{command} has failed")
    return Cost(time.monotonic() - began, usage.ru_maxrss << 10, printed)


class Volume:
    """The volume of a single node, which stores the snapshots itself, and a restic repository for the same files."""

    def __init__(self, node: Node, name: str) -> None:
        self.node, self.repository = node, f"{name}-restic"
        self.path = node.data / "volumes/app-0/data"
        volumes = [{"name": "data", "path": "data", "backup": {"consistency": "none"}}]
        node.deploy({"name": "app", "command": "/bin/sleep", "args": ["86400"], "volumes": volumes}, "--wait")
        self.wait_until_listed()
        self.restic("init")

    def wait_until_listed(self) -> None:
        until("the volume is listed", lambda: "app-0" in self.node.cli("volume", "list"), every=0.2)

    def narun(self, *words: Word) -> Cost:
        return run(NARUN, *words, "--data-dir", self.node.data)

    def restic(self, *words: Word) -> Cost:
        return run("restic", "--repo", self.repository, "--quiet", *words)

    def snapshot(self) -> dict[str, Cost]:
        """narun's memory is the peak of the whole node."""
        process = Path(f"/proc/{self.node.process.pid}")
        (process / "clear_refs").write_text("5")
        own = self.narun("volume", "snapshot", "app-0", "-o", "json")
        peak = int((process / "status").read_text().split("VmHWM:")[1].split()[0]) << 10
        return {"narun": own._replace(peak_bytes=peak), "restic": self.restic("backup", "--json", self.path)}


@contextmanager
def filled(name: str, fill: Callable[[Path], None]) -> Iterator[Volume]:
    with Cluster(NARUN, name, 1) as cluster:
        volume = Volume(cluster.first, name)
        fill(volume.path)
        time.sleep(SETTLE_S)
        yield volume


def write_large_files(folder: Path) -> None:
    """Half of the bytes are random, and half are text that compresses to about half its size."""
    with open(folder / "random", "wb") as binary, open(folder / "text", "wb") as text:
        for _ in range(LARGE_MIB // 2):
            binary.write(os.urandom(1 << 20))
            text.write(os.urandom(1 << 19).hex().encode())


def large_files() -> None:
    with filled("large", write_large_files) as volume:
        for who, cost in volume.snapshot().items():
            record("snapshots.first", cost.seconds, "s", who)
        # Both restores last until the files are on disk. narun also restarts the instance.
        restic = volume.restic("restore", f"latest:{volume.path}", "--target", "restored").seconds
        began = time.monotonic()
        os.sync()
        record("snapshots.restore", restic + time.monotonic() - began, "s", "restic")
        narun = volume.narun("volume", "restore", "app-0", "--yes").seconds
        if not all(filecmp.cmp(file, volume.path / file.name, shallow=False) for file in Path("restored").iterdir()):
            raise Failed("the restored files differ")
        record("snapshots.restore", narun, "s")


def write_small_files(folder: Path) -> None:
    noise = random.Random(5)
    for directory in range(FILES // 100):
        (folder / f"directory-{directory}").mkdir()
        for number in range(100):
            with open(f"{folder}/directory-{directory}/file-{number}.txt", "wb", buffering=0) as file:
                file.write(noise.randbytes(noise.randrange(2000)).hex().encode())


def small_files() -> None:
    with filled("small", write_small_files) as volume:
        for who, cost in volume.snapshot().items():
            record("snapshots.small", cost.seconds, "s", who)
        # Memory that the first snapshot has freed would count for the peak.
        volume.node.stop()
        volume.node.launch("start")
        volume.wait_until_listed()
        for who, cost in volume.snapshot().items():
            record("snapshots.unchanged", cost.seconds, "s", who)
            record("snapshots.memory", cost.peak_bytes, "B", who)


def write_database(folder: Path) -> None:
    noise = random.Random(2)
    words = [noise.randbytes(4).hex() for _ in range(500)]
    count = DATABASE_MIB * 5000
    rows = ((noise.randrange(10**6), noise.random(), " ".join(noise.choices(words, k=20))) for _ in range(count))
    with closing(sqlite3.connect(folder / "orders.db")) as connection, connection:
        connection.execute(f"pragma page_size = {PAGE}")
        connection.execute("create table orders (customer, amount, note)")
        connection.executemany("insert into orders values (?, ?, ?)", rows)


def update_rows(file: Path) -> None:
    """Updates one row on each of 1% of the pages."""
    with closing(sqlite3.connect(file)) as connection, connection:
        (count,) = connection.execute("select max(rowid) from orders").fetchone()
        rows = random.Random(3).sample(range(1, count), file.stat().st_size // PAGE // 100)
        connection.executemany("update orders set amount = amount / 3 where rowid = ?", ((row,) for row in rows))


def database() -> None:
    with filled("database", write_database) as volume:
        volume.snapshot()
        update_rows(volume.path / "orders.db")
        own, other = (cost.output for cost in volume.snapshot().values())
        record("snapshots.added", json.loads(own)[0]["added"], "B")
        record("snapshots.added", json.loads(other.splitlines()[-1])["data_added_packed"], "B", "restic")


if __name__ == "__main__":
    os.environ["RESTIC_PASSWORD"] = "benchmark"
    record_version("restic", "restic", "version")
    run_parts(large_files, database, small_files)
