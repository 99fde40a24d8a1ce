"""Measures snapshots of narun and restic on the same files. `benches/snapshots.sh` runs this file."""

import argparse
import filecmp
import json
import os
import random
import shutil
import sqlite3
import statistics
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent / "cron"))

from nodes import Cluster, Node, until

ENDPOINT = "http://127.0.0.1:9000"
PAGE = 8192
ROUNDS = 3
# narun reads a file again if it was younger than two seconds when it was last read.
SETTLE_S = 3

SPEC = """
name: {name}
tag: v1
command: /bin/sleep
args: ["86400"]
volumes: [{{name: data, path: data, backup: {{to: {to}, consistency: none}}}}]
"""


@dataclass
class Cost:
    seconds: float
    peak_mib: int
    output: str


def report(what: str, **figures: object) -> None:
    print(json.dumps({"what": what, **figures}), flush=True)


def run(*command: str | Path) -> Cost:
    """Runs a command, after all earlier writes have reached the disk."""
    os.sync()
    began = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        sys.exit(f"{command} failed")
    return Cost(time.monotonic() - began, usage.ru_maxrss >> 10, output)


class Pair:
    """One volume, with narun's snapshots of it and a restic repository in the same kind of place."""

    def __init__(self, node: Node, name: str, to: str, fill: Callable[[Path], None]) -> None:
        self.node, self.name, self.to = node, f"{name}-{to}", to
        Path("spec.yaml").write_text(SPEC.format(name=self.name, to=to))
        self.narun("deploy", "--config", "spec.yaml", "--wait")
        until("the volume", lambda: self.name in self.narun("volume", "list").output)
        self.volume: Path = node.data / "volumes" / f"{self.name}-0" / "data"
        self.repository = f"restic-{self.name}" if to == "nodes" else f"s3:{ENDPOINT}/backups/restic-{self.name}"
        self.restic("init")
        fill(self.volume)
        time.sleep(SETTLE_S)

    def narun(self, *words: str) -> Cost:
        return run(self.node.binary, *words, "--data-dir", self.node.data)

    def restic(self, *words: str | Path) -> Cost:
        return run("restic", "--repo", self.repository, "--quiet", *words)

    def snapshot(self) -> tuple[Cost, Cost]:
        """The memory of narun is the peak of the whole node."""
        assert self.node.process
        process = Path(f"/proc/{self.node.process.pid}")
        (process / "clear_refs").write_text("5")
        own = self.narun("volume", "snapshot", f"{self.name}-0", "-o", "json")
        own.peak_mib = int((process / "status").read_text().split("VmHWM:")[1].split()[0]) >> 10
        return own, self.restic("backup", "--json", self.volume)

    def restore_to_folder(self) -> tuple[Cost, Cost]:
        own = self.narun("volume", "restore", f"{self.name}-0/data", "--to", "restored")
        self.verify()
        other = self.restic("restore", f"latest:{self.volume}", "--target", "restored")
        self.verify()
        return own, other

    def restore_in_place(self) -> tuple[Cost, Cost]:
        """Both wait until the files are on disk. narun also restarts the instance."""
        other = self.restic("restore", f"latest:{self.volume}", "--target", "restored")
        began = time.monotonic()
        os.sync()
        other.seconds += time.monotonic() - began
        own = self.narun("volume", "restore", f"{self.name}-0", "--yes")
        self.verify()
        return own, other

    def verify(self) -> None:
        if not all(filecmp.cmp(file, f"restored/{file.name}", shallow=False) for file in self.volume.iterdir()):
            sys.exit("a restored file differs")
        shutil.rmtree("restored")

    def compare(self, what: str, costs: list[tuple[Cost, Cost]]) -> None:
        own, other = (statistics.median(pair[side].seconds for pair in costs) for side in (0, 1))
        peaks = [max(pair[side].peak_mib for pair in costs) for side in (0, 1)]
        memory = {} if what.startswith("restore") else {"narun_mib": peaks[0], "restic_mib": peaks[1]}
        report(what, to=self.to, narun_s=round(own, 2), restic_s=round(other, 2), ratio=round(own / other, 2), **memory)

    def compare_added(self, what: str) -> None:
        own, other = self.snapshot()
        added = json.loads(own.output)[0]["added"], json.loads(other.output.splitlines()[-1])["data_added_packed"]
        factor = round(added[1] / added[0], 1)
        report(what, to=self.to, narun_bytes=added[0], restic_bytes=added[1], restic_to_narun=factor)


def large_files(folder: Path, mib: int) -> None:
    """Half of the bytes are random, and half are text that compresses to about half."""
    noise = random.Random(1)
    with open(folder / "random", "wb") as binary, open(folder / "text", "wb") as text:
        for _ in range(mib // 2):
            binary.write(noise.randbytes(1 << 20))
            text.write(noise.randbytes(1 << 19).hex().encode())


def database(folder: Path, mib: int) -> None:
    """A table of orders in SQLite, with pages of PostgreSQL's size."""
    noise = random.Random(2)
    words = [noise.randbytes(4).hex() for _ in range(500)]
    rows = ((noise.randrange(10**6), noise.random(), " ".join(noise.choices(words, k=20))) for _ in range(mib * 5000))
    connection = sqlite3.connect(folder / "orders.db")
    connection.execute(f"pragma page_size = {PAGE}")
    connection.execute("create table orders (customer, amount, note)")
    connection.executemany("insert into orders values (?, ?, ?)", rows)
    connection.commit()
    connection.close()


def update_rows(file: Path) -> None:
    """Updates one row on each of 1 % of the pages."""
    connection = sqlite3.connect(file)
    (count,) = connection.execute("select count(*) from orders").fetchone()
    rows = random.Random(3).sample(range(1, count), file.stat().st_size // PAGE // 100)
    connection.executemany("update orders set amount = amount / 3 where rowid = ?", ((row,) for row in rows))
    connection.commit()
    connection.close()


def overwrite_pages(file: Path) -> None:
    noise, pages = random.Random(4), file.stat().st_size // PAGE
    with open(file, "r+b") as opened:
        for page in noise.sample(range(pages), pages // 100):
            os.pwrite(opened.fileno(), noise.randbytes(PAGE), page * PAGE)


def small_files(folder: Path, count: int) -> None:
    noise = random.Random(5)
    for number in range(count):
        file = folder / f"directory-{number // 100}" / f"file-{number}.txt"
        file.parent.mkdir(exist_ok=True)
        file.write_text(noise.randbytes(noise.randrange(2000)).hex())


def is_minio_ready() -> bool:
    try:
        with urllib.request.urlopen(f"{ENDPOINT}/minio/health/cluster"):
            return True
    except OSError:
        return False


def measure(node: Node, mib: int, files: int) -> None:
    for to in ("nodes", "bucket"):
        pair = Pair(node, "small", to, lambda folder: small_files(folder, files))
        pair.compare("first snapshot of small files", [pair.snapshot()])
        # Freed memory from earlier work would count for the peak.
        node.stop()
        node.start()
        until("the volume", lambda name=pair.name, narun=pair.narun: name in narun("volume", "list").output)
        pair.compare("snapshot of unchanged files", [pair.snapshot() for _ in range(ROUNDS)])
    for to in ("nodes", "bucket"):
        pair = Pair(node, "large", to, lambda folder: large_files(folder, mib))
        pair.compare("first snapshot", [pair.snapshot()])
        pair.compare("restore to a folder", [pair.restore_to_folder() for _ in range(ROUNDS)])
        pair.compare("restore in place", [pair.restore_in_place()])
        overwrite_pages(pair.volume / "random")
        pair.compare_added("1 % of the pages of a random file")
        for file in pair.volume.iterdir():
            file.unlink()
    pair = Pair(node, "database", "bucket", lambda folder: database(folder, mib // 4))
    pair.compare_added("first snapshot of a database")
    update_rows(pair.volume / "orders.db")
    pair.compare_added("1 % of the pages of a database")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("narun")
    parser.add_argument("folder", type=Path)
    parser.add_argument("mib", type=int)
    parser.add_argument("files", type=int)
    options = parser.parse_args()
    os.chdir(options.folder)
    Path("minio/backups").mkdir(parents=True)
    Path("passphrase").write_text("benchmark")
    os.environ.update(
        HOME=str(options.folder),
        RESTIC_PASSWORD="benchmark",
        MINIO_UPDATE="off",
        MINIO_BROWSER="off",
        MINIO_ROOT_USER="benchmark-user",
        MINIO_ROOT_PASSWORD="benchmark-key",
        AWS_ACCESS_KEY_ID="benchmark-user",
        AWS_SECRET_ACCESS_KEY="benchmark-key",
    )
    server = ["minio", "server", "minio", "--quiet", "--address", ENDPOINT.removeprefix("http://")]
    nodes = Cluster(options.narun, options.folder / "nodes", 1, options=["--http", "off"])
    with subprocess.Popen(server, stdout=subprocess.DEVNULL) as minio, nodes as cluster:
        try:
            node = cluster.nodes[0]
            until("MinIO", is_minio_ready)
            add = ["backup-target", "add", "bucket", "s3://backups/narun", "--passphrase-file", "passphrase"]
            run(node.binary, *add, "--endpoint", ENDPOINT, "--data-dir", node.data)
            report("peer", restic=run("restic", "version").output.split()[1])
            measure(node, options.mib, options.files)
        finally:
            minio.kill()


main()
