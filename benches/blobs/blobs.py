#!/usr/bin/env python3
"""Transfers between real nodes: to many at once, of what has changed, and at full speed. Bytes are counted by the kernel.

  blobs.py NARUN FOLDER "NODES..." ROUNDS PART...
"""

import contextlib
import json
import os
import random
import shutil
import socket
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from datetime import datetime
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent / "cron"))

from nodes import WAIT_MAX_S, Cluster, GivenUp, Node, Star, until  # noqa: E402

MIB = 1 << 20
SIZE = 64 * MIB
LARGE = 1024 * MIB
# Each direction of each host. The queue is that of a switch with a megabyte for each port.
LINK = "tbf rate 200mbit burst 256kb latency 30ms".split()
# The program is at the head of the file; the rest is never read.
HEAD = b"#!/bin/sh\nexec sleep 3600\n"
# Runs of a cron job that are measured during transfers, and seconds without any.
RUNS = 100
IDLE_S = 25
# A virtual disk may stall some seconds after large files were removed. That is not to be counted against the next transfer.
AFTER_REMOVAL_S = 3
TORRENT_PORT = 51413


def say(what: str, **figures: object) -> None:
    print(json.dumps({"what": what, **figures}), flush=True)


def spread(values: list[float]) -> dict[str, float]:
    return {"median": round(statistics.median(values), 2), "min": round(min(values), 2), "max": round(max(values), 2)}


def program(size: int) -> bytes:
    return HEAD + os.urandom(size - len(HEAD))


def limited(size: int) -> Star:
    star = Star(size)
    for number in range(size):
        star.run("tc", "-n", f"h{number}", "qdisc", "add", "dev", "eth0", "root", *LINK)
        star.run("tc", "-n", "router", "qdisc", "add", "dev", f"h{number}", "root", *LINK)
    return star


def origin_sent() -> int:
    """All bytes that have left the first host."""
    shown = subprocess.run(["ip", "-n", "h0", "-s", "-j", "link", "show", "eth0"], check=True, capture_output=True)
    return int(json.loads(shown.stdout)[0]["stats64"]["tx"]["bytes"])


def holds(node: Node, blob: str) -> bool:
    try:
        return bool(node.ask("GET", f"/v1/blobs/{blob}"))
    except GivenUp:
        return False


def deploy(nodes: list[Node], content: bytes, name: str = "app") -> dict[str, float]:
    """Deploys a program to all nodes. Times count from the deploy, once the first node has the file."""
    stored = nodes[0].ask("POST", "/v1/blobs", content)
    image = {"os": "any", "arch": "any", "file_name": name, "hash": stored["hash"], "size": stored["size"]}
    spec = {"name": name, "tag": stored["hash"][:8], "nodes": [{"name": node.name} for node in nodes]}
    os.sync()
    sent, began = origin_sent(), time.time()
    nodes[0].ask("POST", "/v1/services", {"spec": json.dumps(spec), "images": [image]})
    for node in nodes:
        until(f"{node.name} holds it", lambda: holds(node, stored["hash"]))
    held = time.time()
    until("all can run it", lambda: all((node.data / "bin" / stored["hash"]).exists() for node in nodes))
    return {"began": began, "seconds": held - began, "executable": time.time() - began, "copies": (origin_sent() - sent) / len(content)}


def forget(nodes: list[Node], name: str = "app") -> None:
    """Frees the disk for the next round, where this version can."""
    nodes[0].ask("DELETE", f"/v1/services/{name}")
    with contextlib.suppress(GivenUp):
        nodes[0].ask("DELETE", f"/v1/images/{name}?force=true")


def rounds_of(nodes: list[Node], size: int) -> Iterator[dict[str, float]]:
    while True:
        figures = deploy(nodes, program(size))
        forget(nodes)
        yield figures


def swarm(nodes: list[Node], rounds: int) -> None:
    taken = [figures for _, figures in zip(range(rounds), rounds_of(nodes, SIZE))]
    figures = {key: spread([one[key] for one in taken]) for key in ("seconds", "executable", "copies")}
    say("64 MiB to all", nodes=len(nodes), first_round=round(taken[0]["seconds"], 2), **figures)


def cron(nodes: list[Node], folder: Path) -> None:
    """How late a job starts that is due each second, and how long a change takes to be seen elsewhere."""
    stamps = folder / "stamps"
    stamps.touch()
    spec = {"name": "tick", "tag": "v1", "runMode": "cron", "cronSchedule": "* * * * * *", "command": "/bin/bash",
            "args": ["-c", f"echo $NARUN_JOB_SCHEDULED_TIME $EPOCHREALTIME >>{stamps}"]}
    nodes[0].ask("POST", "/v1/services", {"spec": json.dumps(spec), "images": []})

    def lateness(spans: list[tuple[float, float]]) -> list[float]:
        runs = [(datetime.fromisoformat(due).timestamp(), float(at)) for due, at in map(str.split, stamps.read_text().splitlines())]
        return [at - due for due, at in runs if any(begin <= due <= end for begin, end in spans)]

    changes: list[tuple[float, float]]
    plain: list[tuple[float, float]]

    def tell(when: str, spans: list[tuple[float, float]]) -> None:
        figures = {what: [took for at, took in samples if any(begin <= at <= end for begin, end in spans)]
                   for what, samples in [("a change is seen at another node", changes), ("a sync and a start without narun", plain)]}
        for what, values in {"lateness of a cron job": lateness(spans), **figures}.items():
            parts = statistics.quantiles(values, n=100, method="inclusive")
            say(f"{what}, {when}", nodes=len(nodes), count=len(values), **{f"p{p}_ms": round(parts[p - 1] * 1000) for p in (50, 90, 99)})

    def change() -> None:
        value, deadline = str(time.time()), time.monotonic() + WAIT_MAX_S
        nodes[0].ask("POST", "/v1/nodes/n1/labels", {"set": {"at": value}})
        while nodes[-1].ask("GET", "/v1/nodes/n1")["labels"].get("at") != value and time.monotonic() < deadline:
            time.sleep(0.005)

    def sync_and_start() -> None:
        """The least that any durable scheduler does. It shows how much of a delay is the machine's."""
        with open(folder / "claims", "ab", buffering=0) as claims:
            claims.write(b".")
            os.fdatasync(claims)
        subprocess.run(["/bin/bash", "-c", ":"], check=True)

    until("the first runs", lambda: len(stamps.read_text().splitlines()) > 3)
    with timed(change, pause=0.7) as changes, timed(sync_and_start, pause=0.9) as plain:
        idle = [(time.time(), time.time() + IDLE_S)]
        time.sleep(IDLE_S)
        tell("idle", idle)
        busy: list[tuple[float, float]] = []
        for figures in rounds_of(nodes, SIZE):
            busy.append((figures["began"], figures["began"] + figures["seconds"]))
            if len(lateness(busy)) >= RUNS:
                break
            time.sleep(AFTER_REMOVAL_S)
        tell("during transfers", busy)


@contextlib.contextmanager
def timed(work: Callable[[], None], pause: float) -> Iterator[list[tuple[float, float]]]:
    """Repeats some work in a thread; collects when it began, and how long it took."""
    samples: list[tuple[float, float]] = []
    is_over = threading.Event()

    def repeat() -> None:
        while not is_over.wait(pause):
            began = time.time()
            work()
            samples.append((began, time.time() - began))

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield samples
    finally:
        is_over.set()
        thread.join()


def delta(nodes: list[Node]) -> None:
    """A hundredth of the bytes is replaced, by a few more, so that all behind them moves."""
    for size in (SIZE, 10 * MIB):
        for places in (1, 100):
            content = bytearray(program(size))
            deploy(nodes, bytes(content))
            span = size // 100 // places
            for at in random.Random(1).sample(range(len(HEAD), size - span), places):
                content[at:at + span] = os.urandom(span + 7)
            figures = deploy(nodes, bytes(content))
            say("1 % changed", mib=size // MIB, places=places, percent_moved=round(figures["copies"] * 100, 1),
                seconds=round(figures["seconds"], 2))
            forget(nodes)


def loopback(nodes: list[Node], folder: Path, rounds: int) -> None:
    """A shared file, so that nobody makes an executable meanwhile. Beside it, the same bytes are written and synced."""
    rates, disk = [], []
    for _ in range(rounds):
        content = os.urandom(LARGE)
        stored = nodes[0].ask("POST", "/v1/blobs", content)
        began = time.monotonic()
        with open(folder / "plain", "wb") as plain:
            plain.write(content)
            os.fsync(plain)
        disk.append(LARGE / MIB / (time.monotonic() - began))
        (folder / "plain").unlink()
        os.sync()
        began = time.monotonic()
        nodes[0].ask("POST", "/v1/files", {"name": "large", "hash": stored["hash"], "size": LARGE})
        until("the other holds it", lambda: holds(nodes[1], stored["hash"]))
        rates.append(LARGE / MIB / (time.monotonic() - began))
        nodes[0].ask("DELETE", "/v1/files/large")
        with contextlib.suppress(GivenUp):
            nodes[0].ask("DELETE", f"/v1/images/{stored['hash']}")
    say("1 GiB on loopback", mib_a_second=spread(rates), disk_mib_a_second=spread(disk))


@contextlib.contextmanager
def on_host(number: int, *words: str | Path) -> Iterator["subprocess.Popen[bytes]"]:
    process = subprocess.Popen(["nsenter", f"--net=/run/netns/h{number}", "--", *words], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def listens(process: "subprocess.Popen[bytes]", port: int) -> bool:
    return f":{port:04X} 00000000:0000 0A" in Path(f"/proc/{process.pid}/net/tcp").read_text()


@contextlib.contextmanager
def served(folder: Path) -> Iterator[str]:
    """nginx on the first host, with a new file `app`. Gives its URL."""
    (folder / "app").write_bytes(program(SIZE))
    (folder / "nginx.conf").write_text(f"daemon off; master_process off; pid {folder}/pid; events {{}}\n"
                                       f"http {{ access_log off; sendfile on; server {{ listen 80; root {folder}; }} }}\n")
    with on_host(0, "nginx", "-e", "stderr", "-c", folder / "nginx.conf") as server:
        until("nginx listens", lambda: listens(server, 80))
        yield f"http://{Star.address(0)}"


def nginx(folder: Path, count: int) -> None:
    with served(folder) as url, contextlib.ExitStack() as stack:
        sent, began = origin_sent(), time.monotonic()
        clients = [stack.enter_context(on_host(number, "curl", "-sf", "--noproxy", "*", "-o", folder / str(number), f"{url}/app"))
                   for number in range(1, count)]
        if any(client.wait() for client in clients):
            raise GivenUp("a download has failed")
        say("64 MiB to all", peer="nginx", nodes=count, seconds=round(time.monotonic() - began, 2),
            copies=round((origin_sent() - sent) / SIZE, 2))


def torrent(folder: Path, count: int) -> None:
    """The tracker is a file that names all hosts. The time includes the start of the clients."""
    peers = b"".join(socket.inet_aton(Star.address(number)) + TORRENT_PORT.to_bytes(2) for number in range(count))
    (folder / "announce").write_bytes(b"d8:intervali60e5:peers%d:%be" % (len(peers), peers))
    settings = {f"{name}-enabled": False for name in ("dht", "lpd", "utp", "port-forwarding")}
    with served(folder) as url, contextlib.ExitStack() as stack:
        create = ["transmission-create", "-s", "256", "-t", f"{url}/announce", "-o", f"{folder}/app.torrent", f"{folder}/app"]
        subprocess.run(create, check=True, capture_output=True)

        def client(number: int, place: Path) -> "subprocess.Popen[bytes]":
            place.mkdir(exist_ok=True)
            (place / "settings.json").write_text(json.dumps(settings))
            return stack.enter_context(on_host(number, "env", "-i", "transmission-cli", "-g", place, "-w", place, folder / "app.torrent"))

        seed = client(0, folder)
        until("the seed listens", lambda: listens(seed, TORRENT_PORT))
        sent, began = origin_sent(), time.monotonic()
        for number in range(1, count):
            client(number, folder / str(number))
        # A file loses its `.part` when it is complete.
        until("all have it", lambda: all((folder / str(number) / "app").exists() for number in range(1, count)), longest=300)
        say("64 MiB to all", peer="Transmission", nodes=count, seconds=round(time.monotonic() - began, 2),
            copies=round((origin_sent() - sent) / SIZE, 2))


def main() -> None:
    binary, root, sizes, rounds, *wanted = sys.argv[1:]
    counts, folder = [int(size) for size in sizes.split()], Path(root) / "part"
    star = limited(max(counts))

    def cluster(count: int, hosts: Star | None, work: Callable[[list[Node]], None]) -> None:
        with Cluster(binary, folder / "nodes", count, hosts, options=("--http", "off")) as running:
            until("the ledger has a leader", running.leader)
            work(running.nodes)

    parts: dict[str, tuple[list[int], Callable[[int], None]]] = {
        "swarm": (counts, lambda count: cluster(count, star, lambda nodes: swarm(nodes, int(rounds)))),
        "cron": (sorted({3, counts[0]}), lambda count: cluster(count, star, lambda nodes: cron(nodes, folder))),
        "delta": ([2], lambda count: cluster(count, star, delta)),
        "loopback": ([2], lambda count: cluster(count, None, lambda nodes: loopback(nodes, folder, int(rounds)))),
        "nginx": ([2, *counts], lambda count: nginx(folder, count)),
        "torrent": (counts, lambda count: torrent(folder, count)),
    }
    for name in wanted or parts:
        for count in parts[name][0]:
            folder.mkdir()
            parts[name][1](count)
            shutil.rmtree(folder)


if __name__ == "__main__":
    main()
