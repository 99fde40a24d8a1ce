"""Failed requests through one ingress of three hosts, during planned operations and when a host dies.

  updates.py NARUN FOLDER OPERATIONS PART...

The backend is nginx, which drops its connections on SIGTERM. It has no health check and no held socket. All requests
are POSTs with a body, which the proxy does not repeat once they have reached an instance.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).parent.parent / "cron"))

from nodes import Cluster, Node, Star, until

HOSTS = 3
RATE = 5_000
# Enough that the rate holds while some requests wait.
CLIENTS = 50
# The load consists of back-to-back runs of this length, because h2load cannot be stopped early with its results.
ROUND_S = 15
DEATHS = 5
# A request that takes longer than this counts as hanging.
HANGS_AFTER_S = 0.25

PROGRAM = """#!/bin/sh
cat >"$NARUN_RUN_ID.conf" <<END
daemon off; master_process off; pid $NARUN_RUN_ID.pid; error_log stderr;
events { worker_connections 4096; }
http {
  access_log off; keepalive_requests 1000000;
  client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
  server { listen 127.0.0.1:$NARUN_PORT_HTTP; return 200 ok; }
}
END
exec nginx -e stderr -p . -c "$NARUN_RUN_ID.conf"
"""


class Request(NamedTuple):
    start_s: float
    status: int
    duration_s: float


def report(what: str, **figures: object) -> None:
    print(json.dumps({"what": what, **figures}), flush=True)


def narun(node: Node, *words: str) -> None:
    done = subprocess.run([node.binary, *words, "--data-dir", node.data], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise SystemExit(f"narun {' '.join(words)}: {done.stderr}")


def deploy(node: Node, number: int, order: str, placement: str) -> None:
    route = "ports: [{name: http}]\nroutes: [{host: web.test, tls: off}]\n"
    Path("spec.yaml").write_text(f"name: web\ntag: v{number}\norder: {order}\n{placement}\n{route}")
    narun(node, "deploy", "--config", "spec.yaml", "./web", "--wait", "--timeout", "120s")


class Load:
    """One run of h2load against the first host."""

    def __init__(self, name: str, seconds: int) -> None:
        self.log = Path(f"{name}.tsv")
        self.log.unlink(missing_ok=True)
        self.requests = RATE * seconds
        options = ["--h1", f"-c{CLIENTS}", f"--rps={RATE // CLIENTS}", f"-n{self.requests}", "-d", "body"]
        target = ["-H", ":authority: web.test", f"--log-file={self.log}", f"http://{Star.address(0)}/"]
        command = ["nsenter", "--net=/run/netns/router", "--", "h2load", *options, *target]
        self.process = subprocess.Popen(command, stdout=subprocess.DEVNULL)

    def finished(self) -> list[Request]:
        """The logged requests. A request that was lost with its connection is missing."""
        self.process.wait()
        rows = (map(int, line.split()) for line in self.log.read_text().splitlines())
        return [Request(start / 1e6, status, duration / 1e6) for start, status, duration in rows]


def operations(cluster: Cluster, count: int) -> None:
    first, *others = cluster.nodes

    def drain(node: Node) -> None:
        narun(first, "node", "drain", node.name, "-y")
        narun(first, "node", "uncordon", node.name)
        narun(first, "rebalance", "web", "--wait")

    def restart(node: Node) -> None:
        assert node.process is not None
        node.process.kill()
        node.process.wait()
        node.start()
        until("all nodes see one another", cluster.is_whole)

    kinds: list[Callable[[int], None]] = [
        lambda number: deploy(first, number, "stop-first", "replicas: 3"),
        lambda number: restart(cluster.nodes[number % HOSTS]),
        lambda number: deploy(first, number, "start-first", "replicas: 3"),
        lambda number: drain(others[number % len(others)]),
        lambda number: restart(cluster.nodes[number % HOSTS]),
    ]
    deploy(first, 0, "stop-first", "replicas: 3")
    started, loads = time.monotonic(), [Load("0", ROUND_S)]
    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(lambda: [kinds[number % len(kinds)](number + 1) for number in range(count)])
        while not done.done():
            loads[-1].process.wait()
            loads.append(Load(str(len(loads)), ROUND_S))
        done.result()
    loads[-1].process.wait()
    seconds = time.monotonic() - started
    sent, succeeded, slowest = sum(load.requests for load in loads), 0, 0.0
    for load in loads:
        requests = load.finished()
        succeeded += sum(request.status == 200 for request in requests)
        slowest = max([slowest, *(request.duration_s for request in requests)])
    report("updates, drains and node restarts", operations=count, seconds=round(seconds), requests=sent,
           per_second=round(sent / seconds), failed=sent - succeeded, slowest_ms=round(slowest * 1e3))


def hosts(cluster: Cluster, star: Star) -> None:
    """The last host goes silent: no packet arrives, and no connection is reset."""
    first, last = cluster.nodes[0], cluster.nodes[-1]
    # The ingress has no instance, which it would prefer.
    deploy(first, 0, "stop-first", "nodes: [{name: n2}, {name: n3}]")
    spans, failures = [], []
    for _ in range(DEATHS):
        load = Load("death", 6)
        time.sleep(2)
        star.cut_off(HOSTS - 1)
        died = time.time()
        last.kill()
        requests = load.finished()
        bad = [one for one in requests if one.status != 200 or one.duration_s > HANGS_AFTER_S]
        spans.append(round(max((one.start_s + one.duration_s - died for one in bad), default=0), 2))
        failures.append(load.requests - sum(one.status == 200 for one in requests))
        star.heal()
        last.start()
        until("all nodes see one another", cluster.is_whole)
        narun(first, "service", "restart", "web", "--wait")
    report("a host dies", seconds_until_no_request_fails_or_hangs=spans, failed=failures)


def main() -> None:
    binary, folder, count, *parts = sys.argv[1:]
    os.chdir(folder)
    Path("body").write_text("x")
    Path("web").write_text(PROGRAM)
    Path("web").chmod(0o755)
    star = Star(HOSTS)
    for part in parts:
        cluster = Cluster(binary, Path(folder) / part, HOSTS, star)
        cluster.nodes[0].options += ["--ingress-http", "0.0.0.0:80"]
        with cluster:
            if part == "operations":
                operations(cluster, int(count))
            else:
                hosts(cluster, star)


main()
