"""The CPU time of log copies and of the export by OTLP.

CPU time is that of all three node processes, less their CPU time with the same program and both features turned off.
"""

import gzip
import re
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from host import Failed, cpu_percent, until
from nodes import Cluster
from results import NARUN, record, run_parts, size

RATE = size(10_000, 200)
# A changed setting has taken effect after this time, and the earlier lines have been copied.
SETTLE_S = size(5, 4)
MEASURED_S = size(10, 1)
PORT = 4318

# Writes numbered lines of about 110 bytes, each with its own `write`.
PROGRAM = """#!/usr/bin/python3
import os, random, sys, time
rate, began, number = int(sys.argv[1]), time.monotonic(), 0
while True:
    while number < (time.monotonic() - began) * rate:
        number += 1
        os.write(1, b"line=%d level=info method=GET path=/orders/%d status=200 took=%dus request=%016x user=%d\\n" % (
            number, random.randrange(10**6), random.randrange(10**5), random.getrandbits(64), random.randrange(999)))
    time.sleep(0.001)
"""

# The numbers of the lines, in the order of their arrival.
RECEIVED: list[int] = []


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"])))
        RECEIVED.extend(map(int, re.findall(rb"line=(\d+) ", body)))
        self.send_response_only(200)
        self.send_header("Content-Length", "0")
        self.end_headers()


@contextmanager
def receiving() -> Iterator[None]:
    with HTTPServer(("127.0.0.1", PORT), Receiver) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def cpu(cluster: Cluster) -> float:
    time.sleep(SETTLE_S)
    return cpu_percent([node.process.pid for node in cluster.nodes], MEASURED_S)


def start_writer(cluster: Cluster) -> None:
    Path("writer").write_text(PROGRAM)
    cluster.first.cli("settings", "set", "logs.copy-mb", "0")
    cluster.first.deploy({"name": "writer", "nodes": [{"name": "n3"}], "args": [str(RATE)]}, "./writer", "--wait")


def start_export(cluster: Cluster) -> None:
    cluster.first.cli("settings", "set", "otlp.signals", "logs")
    cluster.first.cli("settings", "set", "otlp.endpoint", f"http://127.0.0.1:{PORT}")
    until("lines arrive", lambda: RECEIVED)


def measure() -> None:
    with Cluster(NARUN, "nodes", 3) as cluster:
        start_writer(cluster)
        base = cpu(cluster)

        cluster.first.cli("settings", "set", "logs.copy-mb", "4096")
        added = cpu(cluster) - base
        if not any(file.is_file() for node in cluster.nodes for file in node.data.glob("log-copies/**/*")):
            raise Failed("no node has a copy of the log")
        record("logs.copies", added, "%")
        cluster.first.cli("settings", "set", "logs.copy-mb", "0")

        with receiving():
            start_export(cluster)
            record("logs.otlp", cpu(cluster) - base, "%")


if __name__ == "__main__":
    run_parts(measure)
