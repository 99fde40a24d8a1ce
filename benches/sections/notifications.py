"""The time from the exit of a program, by its own clock, until a webhook has the notification."""

import json
import queue
import statistics
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

from nodes import Cluster, Node, Spec
from results import NARUN, STAMP, record, run_parts, size
from stamps import Stamps

ROUNDS = size(3, 1)
PORT = 8000
ARRIVAL_MAX_S = 30
PROBLEMS: dict[str, Spec] = {"crash": {"replicas": 1}, "run": {"runMode": "cron", "cronSchedule": "@every 2s"}}

# The name in each notice, with the time of its arrival.
ARRIVALS: queue.Queue[tuple[str, float]] = queue.Queue()


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        for notice in body["data"]["notices"]:
            ARRIVALS.put((notice["name"], time.time()))
        self.send_response_only(204)
        self.end_headers()


def latency(node: Node, stamps: Stamps, name: str, fields: Spec) -> float:
    # A new target has not used any of its rate limit.
    node.cli("notify", "add", "bench", "--replace", "--url", f"http://127.0.0.1:{PORT}/", "--only", name)
    args = ["-c", 'sleep 0.5; "$@"; exit 1', "sh", str(STAMP), *stamps.args(name)]
    node.deploy({"name": name, "command": "/bin/sh", "args": args, **fields})
    while (arrival := ARRIVALS.get(timeout=ARRIVAL_MAX_S))[0] != name:
        pass
    node.cli("service", "delete", name, "-y")
    return arrival[1] - stamps.wait(name)


def measure() -> None:
    stamps = Stamps("stamps")
    threading.Thread(target=HTTPServer(("127.0.0.1", PORT), Receiver).serve_forever, daemon=True).start()
    with Cluster(NARUN, "nodes", 3) as cluster:
        for problem, fields in PROBLEMS.items():
            seconds = [latency(cluster.first, stamps, f"{problem}-{number}", fields) for number in range(ROUNDS)]
            record(f"notifications.{problem}", statistics.median(seconds), "s")


if __name__ == "__main__":
    run_parts(measure)
