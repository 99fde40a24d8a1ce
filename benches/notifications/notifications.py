#!/usr/bin/env python3
"""Measures how soon a problem is notified, and what an idle node keeps in memory. Prints JSON lines.

  notifications.py NARUN FOLDER [latency] [memory]
"""

import json
import os
import queue
import re
import statistics
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parent.parent / "cron"))

from nodes import Cluster, Node

ROUNDS = int(os.environ.get("ROUNDS", "10"))
# How long a node idles before its memory is read, in seconds: past its first search for problems.
IDLE_S = 16
OPTIONS = ["--http", "off"]

# The name in each notice, with the time of its arrival.
ARRIVALS: queue.Queue[tuple[str, float]] = queue.Queue()


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        for notice in body["data"]["notices"]:
            ARRIVALS.put((notice["name"], time.time()))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        pass


def narun(node: Node, *words: str, text: str = "") -> None:
    command = [node.binary, "--data-dir", node.data, *words]
    subprocess.run(command, input=text, text=True, capture_output=True, check=True)


def latency(binary: str, folder: Path) -> None:
    """From the exit of a program, by its own clock, until the receiver has the message. The cluster has three nodes."""
    server = HTTPServer(("127.0.0.1", 0), Receiver)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}/"
    modes: dict[str, dict[str, object]] = {
        "crash": {"replicas": 1},
        "failed run": {"runMode": "cron", "cronSchedule": "@every 2s"},
    }
    with Cluster(binary, folder, 3, options=OPTIONS) as cluster:
        node = cluster.nodes[0]
        for mode, (what, fields) in enumerate(modes.items()):
            seconds = []
            for number in range(ROUNDS):
                name = f"s{mode}-{number}"
                # A new target has its whole burst of messages.
                narun(node, "notify", "add", "bench", "--replace", "--url", url, "--only", name)
                exits = folder / f"{name}.exits"
                script = f"sleep 0.5; date +%s.%N >> {exits}; exit 1"
                spec: dict[str, object] = {"name": name, "tag": "v1", "command": "/bin/sh", "args": ["-c", script]}
                spec.update(fields)
                narun(node, "deploy", "--config", "-", text=json.dumps(spec))
                while (arrival := ARRIVALS.get(timeout=60))[0] != name:
                    pass
                seconds.append(arrival[1] - float(exits.read_text().split()[0]))
                narun(node, "service", "delete", name, "-y")
            figures = {"median_s": round(statistics.median(seconds), 2), "max_s": round(max(seconds), 2)}
            print(json.dumps({"what": f"{what} until notification", "samples": ROUNDS, **figures}), flush=True)
    server.shutdown()


def memory(binary: str, folder: Path) -> None:
    """Single nodes with nothing configured. Resident pages of the binary depend on the kernel's read-ahead."""
    binaries = {"narun": binary, "baseline": os.environ.get("BASELINE")}
    for name, program in binaries.items():
        if program is None:
            continue
        statuses = []
        for number in range(max(1, ROUNDS // 3)):
            with Cluster(program, folder / f"{name}-{number}", 1, options=OPTIONS) as cluster:
                time.sleep(IDLE_S)
                process = cluster.nodes[0].process
                assert process is not None
                statuses.append(Path(f"/proc/{process.pid}/status").read_text())
        figures = {
            label: round(statistics.median(int(re.findall(rf"{key}:\s+(\d+)", it)[0]) for it in statuses) / 1024, 2)
            for label, key in [("anonymous_mib", "RssAnon"), ("resident_mib", "VmRSS")]
        }
        print(json.dumps({"what": "idle node", "binary": name, **figures}), flush=True)


def main() -> None:
    binary, folder, *wanted = sys.argv[1:]
    parts = {part.__name__: part for part in [latency, memory]}
    for name in wanted or parts:
        parts[name](binary, Path(folder) / name)


if __name__ == "__main__":
    main()
