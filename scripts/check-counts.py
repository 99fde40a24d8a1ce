#!/usr/bin/env python3
"""Checks the system calls, disk syncs and messages of a job, a slot and a proxied request against budgets.

It needs root, strace and a network namespace: `unshare --net scripts/check-counts.py target/debug/narun`. Jobs and
slots are so far apart that they share no work, so a busy machine does not raise their counts. What the idle cluster
does in the same time is subtracted. A change that raises a budget must say why.
"""

import argparse
import http.client
import json
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "benches"))

from host import Failed, arguments, until  # noqa: E402
from nodes import Cluster, Node  # noqa: E402


class Counts(NamedTuple):
    """The sums over all processes of three nodes, including the program's own calls."""

    calls: float
    syncs: float
    messages: float


BUDGETS = {"job": Counts(950, 21, 62), "slot": Counts(850, 13, 72), "request": Counts(6, 0, 2.5)}

# How often a thread waits or maps memory depends on timing.
UNCOUNTED = "futex,sched_yield,epoll_wait,epoll_pwait,poll,ppoll,clock_nanosleep,mmap,munmap,mprotect,madvise,brk"
SYNCS = ("fsync", "fdatasync", "syncfs", "sync_file_range")
MESSAGES = ("sendto", "sendmsg", "writev")

IDLE_S = 6
JOBS, JOB_PAUSE_S = 20, 0.2
SLOTS = 8
REQUESTS = 500
# The copies of a log follow within two seconds.
COPIED_S = 2.5
INGRESS_PORT = 8080

SANDBOXED = {"tag": "v1", "command": "/bin/true", "mode": "landlock", "landlock": {"shared": True}}
BACKEND = """
import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version, wbufsize = "HTTP/1.1", -1
    def do_GET(self):
        self.send_response_only(204)
        self.end_headers()
http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["NARUN_PORT_HTTP"])), Handler).serve_forever()
"""


def is_traced(pid: int) -> bool:
    return "TracerPid:\t0\n" not in Path(f"/proc/{pid}/status").read_text()


def trace(pids: Sequence[int], work: Callable[[], object]) -> tuple[Counter[str], float]:
    """The calls of some processes and their new children during `work`, and its duration."""
    with tempfile.NamedTemporaryFile("r") as summary:
        options = ["-qq", "-f", "-c", "-U", "name,calls", "-e", f"trace=!{UNCOUNTED}", "-o", summary.name]
        with subprocess.Popen(["strace", *options, *(f"-p{pid}" for pid in pids)]) as strace:
            try:
                until("strace has attached", lambda: all(map(is_traced, pids)), every=0.01)
                began = time.monotonic()
                work()
                seconds = time.monotonic() - began
            finally:
                strace.terminate()
        rows = [line.split() for line in summary]
    return Counter({row[0]: int(row[1]) for row in rows if row[1].isdigit() and row[0] != "total"}), seconds


def counts(calls: Counter[str]) -> Counts:
    return Counts(calls.total(), sum(calls[name] for name in SYNCS), sum(calls[name] for name in MESSAGES))


def measure(pids: Sequence[int], idle_rates: Counts, work: Callable[[], int]) -> Counts:
    """The counts of one operation. `work` returns the number of its operations."""
    done: list[int] = []
    calls, seconds = trace(pids, lambda: done.append(work()))
    return Counts(*((count - rate * seconds) / done[0] for count, rate in zip(counts(calls), idle_rates, strict=True)))


def run_jobs(node: Node, count: int) -> int:
    spec = json.dumps({"name": "job", "runMode": "job", **SANDBOXED})
    for _ in range(count):
        node.call("POST", "/v1/jobs", {"spec": spec})
        time.sleep(JOB_PAUSE_S)
    until("all jobs have finished", lambda: not any(it["queued"] + it["running"] for it in node.get("/v1/queues")))
    time.sleep(COPIED_S)
    return count


def wait_for_slots() -> int:
    time.sleep(SLOTS)
    return SLOTS


def send_requests(count: int) -> int:
    with closing(http.client.HTTPConnection("127.0.0.1", INGRESS_PORT)) as connection:
        for _ in range(count):
            connection.request("GET", "/", headers={"Host": "counts.test"})
            with connection.getresponse() as response:
                if response.status != http.HTTPStatus.NO_CONTENT:
                    raise Failed(f"a request has the status {response.status}")
    return count


def has_route() -> bool:
    try:
        return bool(send_requests(1))
    except (OSError, Failed):
        return False


def measure_all(cluster: Cluster) -> dict[str, Counts]:
    def pids() -> list[int]:
        """All processes except programs."""
        return [pid for node in cluster.nodes for pid in node.pids() if any("narun" in it for it in arguments(pid)[:1])]

    node, found = cluster.first, {}
    until("the ledger has three voters", lambda: len(node.get("/v1/ledger")["voters"]) == len(cluster.nodes))
    run_jobs(node, len(cluster.nodes))
    calls, seconds = trace(pids(), lambda: time.sleep(IDLE_S))
    idle_rates = Counts(*(count / seconds for count in counts(calls)))
    found["job"] = measure(pids(), idle_rates, lambda: run_jobs(node, JOBS))

    node.deploy({"name": "tick", "nodes": [{"name": "n2"}], "cronSchedule": "* * * * * *", **SANDBOXED})
    time.sleep(COPIED_S)
    found["slot"] = measure(pids(), idle_rates, wait_for_slots)
    node.cli("service", "stop", "tick")

    traffic = {"ports": [{"name": "http"}], "routes": [{"host": "counts.test", "tls": "off"}]}
    program = {"command": sys.executable, "args": ["-c", BACKEND]}
    node.deploy({"name": "web", "nodes": [{"name": "n1"}], **program, **traffic})
    until("the route works", has_route, every=0.1)
    proxies = [pid for pid in node.pids() if arguments(pid)[1:2] == ["proxy"]]
    found["request"] = measure(proxies, Counts(0, 0, 0), lambda: send_requests(REQUESTS))
    return found


def main() -> int:
    """Prints each count beside its budget, and returns 1 if one is over."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("narun", type=Path, help="the program")
    narun: Path = parser.parse_args().narun.resolve(strict=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with tempfile.TemporaryDirectory(prefix="narun-counts-") as folder:
        cluster = Cluster(narun, Path(folder, "nodes"), 3)
        cluster.first.options["--ingress-http"] = f"127.0.0.1:{INGRESS_PORT}"
        with cluster:
            found = measure_all(cluster)
    is_over = False
    for operation, budgets in BUDGETS.items():
        for kind, count, budget in zip(Counts._fields, found[operation], budgets, strict=True):
            print(f"{'OVER' if count > budget else 'ok  '} {kind} for each {operation}: {count:.1f} of {budget}")
            is_over |= count > budget
    return int(is_over)


if __name__ == "__main__":
    sys.exit(main())
