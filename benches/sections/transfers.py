"""Deploys of a large binary to hosts with limited links, beside the time of one link."""

import os
import random
import statistics
import time
from pathlib import Path

import network
from host import background, listens, output, until
from nodes import Cluster, Node
from results import NARUN, record, run_parts, size
from stamps import HEAD_LEN, Stamps, new_program

HOSTS = size(8, 2)
LENGTH = size(64, 4) << 20
ROUNDS = size(3, 1)
# More than the page cache that all hosts together need for one deploy.
TOUCHED_LEN = 3 * HOSTS * LENGTH


def deploy(node: Node, program: Path, stamps: Stamps, name: str) -> tuple[float, float]:
    """Returns the time until the program runs on all hosts, and the number of copies that the first host has sent."""
    sent, began = network.sent(0), time.time()
    node.deploy({"name": name, "nodes": [{"name": "all"}], "args": stamps.args(name, stay=True)}, program)
    return stamps.wait(name, HOSTS) - began, (network.sent(0) - sent) / LENGTH


def change(program: Path, places: int) -> None:
    """Replaces 1% of the bytes with slightly more bytes, so that everything behind them moves."""
    content, span = bytearray(program.read_bytes()), LENGTH // 100 // places
    for at in random.Random(1).sample(range(HEAD_LEN, LENGTH - span), places):
        content[at : at + span] = os.urandom(span + 7)
    program.write_bytes(content)


def touch_memory() -> None:
    """A virtual machine may return free memory to its host, and then pays ten times as much for its first use."""
    bytearray(b"1") * TOUCHED_LEN


def narun() -> None:
    stamps = Stamps("stamps")
    with Cluster(NARUN, "nodes", HOSTS, on_hosts=True) as cluster:
        record("transfers.cold", deploy(cluster.first, new_program("app", LENGTH), stamps, "cold")[0], "s")
        rounds = []
        for number in range(ROUNDS):
            program = new_program("app", LENGTH)
            touch_memory()
            rounds.append(deploy(cluster.first, program, stamps, f"app-{number}"))
        record("transfers.deploy", statistics.median(seconds for seconds, _ in rounds), "s")
        record("transfers.copies", statistics.median(copies for _, copies in rounds), "")
        change(Path("app"), places=100)
        before = sum(map(network.sent, range(HOSTS)))
        deploy(cluster.first, Path("app").resolve(), stamps, "changed")
        record("transfers.changed", 100 * (sum(map(network.sent, range(HOSTS))) - before) / (HOSTS - 1) / LENGTH, "%")


def one_link() -> None:
    new_program("download", LENGTH)
    server = "http { access_log off; sendfile on; server { listen 80; root .; } }"
    Path("nginx.conf").write_text(f"daemon off; master_process off; pid nginx.pid; events {{}} {server}")
    with background(*network.on(0), "nginx", "-e", "stderr", "-p", ".", "-c", "nginx.conf") as nginx:
        until("nginx listens", lambda: listens(nginx.pid, 80))
        curl = ["curl", "--disable", "--silent", "--fail", "--output", "/dev/null", "--write-out", "%{time_total}"]
        seconds = output(*network.on(1), *curl, f"http://{network.address(0)}/download")
        for key in ("transfers.cold", "transfers.deploy"):
            record(key, float(seconds), "s", "one link")


if __name__ == "__main__":
    network.create(HOSTS, is_limited=True)
    run_parts(narun, one_link)
