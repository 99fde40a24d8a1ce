"""Measures log copies and the export by OTLP. `benches/log-export.sh` runs it.

One program on the third node writes lines of about 110 bytes, each with its own `write`. CPU time is that of all three
node processes, in percent of one core, less their CPU time with the same program and the feature turned off.
"""

import gzip
import json
import re
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

from measure import Cluster, cpu_seconds, wait_until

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
# Long enough for a change of the settings to take effect, and for the first copy of a log.
SETTLE_S = 6


class Receiver:
    """Collects the numbers of the lines that arrive, on the same port after each start."""

    def __init__(self) -> None:
        self.numbers: set[int] = set()
        self.port = self.records = self.newest = 0

    def start(self) -> None:
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"])))
                numbers = [int(number) for number in re.findall(rb"line=(\d+) ", body)]
                receiver.numbers.update(numbers)
                receiver.records += len(numbers)
                receiver.newest = max(receiver.newest, *numbers, 0)
                self.send_response_only(200)
                self.send_header("Content-Length", "0")
                self.end_headers()

        self.server = HTTPServer(("127.0.0.1", self.port), Handler)
        self.port = self.server.server_port
        self.thread = threading.Thread(target=self.server.serve_forever, daemon=True)
        self.thread.start()

    def stop(self) -> None:
        self.server.shutdown()
        self.server.server_close()


def cpu_percent(nodes: list[Any], seconds: int) -> float:
    time.sleep(SETTLE_S)
    before = sum(cpu_seconds(node.process.pid) for node in nodes)
    time.sleep(seconds)
    return float(sum(cpu_seconds(node.process.pid) for node in nodes) - before) / seconds * 100


def mebibytes(folder: Path) -> float:
    return round(sum(path.stat().st_size for path in folder.rglob("*") if path.is_file()) / 2**20, 1)


def report(**figures: object) -> None:
    print(json.dumps(figures), flush=True)


def measure_outage(node: Any, receiver: Receiver, rate: int, seconds: int) -> None:
    wait_until("lines arrive", lambda: receiver.numbers)
    receiver.stop()
    wanted = receiver.newest + rate * seconds
    time.sleep(seconds)
    queued = mebibytes(node.data / "telemetry")
    receiver.start()
    began = time.monotonic()
    wait_until("the export catches up", lambda: receiver.newest >= wanted, every=0.1)
    caught_up = round(time.monotonic() - began, 1)
    receiver.stop()
    lost = receiver.newest - min(receiver.numbers) + 1 - len(receiver.numbers)
    repeated = receiver.records - len(receiver.numbers)
    report(what="outage", seconds=seconds, lost=lost, repeated=repeated, queued_mib=queued, caught_up_s=caught_up)


def main() -> None:
    narun, folder = sys.argv[1], Path(sys.argv[2])
    rate, seconds, outage = map(int, sys.argv[3:6])
    parts = sys.argv[6:] or ["copies", "otlp", "outage"]
    program = folder / "talks"
    program.write_text(PROGRAM)
    program.chmod(0o755)
    spec = folder / "talks.yaml"
    spec.write_text(f"name: talks\ntag: v1\nnodes: [{{name: n3}}]\nargs: ['{rate}']\n")
    with Cluster(narun, folder, 3) as nodes:
        first, _, source = nodes
        first.ask("settings", "set", "logs.copy-mb", "0")
        first.ask("deploy", "--config", spec, program, "--wait")
        base = cpu_percent(nodes, seconds)
        report(what="neither", lines_per_s=rate, cpu_percent=round(base, 2))
        if "copies" in parts:
            first.ask("settings", "set", "logs.copy-mb", "4096")
            added = round(cpu_percent(nodes, seconds) - base, 2)
            log, copy = mebibytes(source.data / "logs"), mebibytes(first.data / "log-copies")
            report(what="copies", added_cpu_percent=added, log_mib=log, copy_mib=copy)
            first.ask("settings", "set", "logs.copy-mb", "0")
        if {"otlp", "outage"}.isdisjoint(parts):
            return
        receiver = Receiver()
        receiver.start()
        first.ask("settings", "set", "otlp.signals", "logs")
        first.ask("settings", "set", "otlp.endpoint", f"http://127.0.0.1:{receiver.port}")
        if "otlp" in parts:
            report(what="otlp", added_cpu_percent=round(cpu_percent(nodes, seconds) - base, 2), lines=receiver.records)
        if "outage" in parts:
            measure_outage(source, receiver, rate, outage)


if __name__ == "__main__":
    main()
