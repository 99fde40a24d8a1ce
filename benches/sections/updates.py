"""Failed requests through one ingress of three hosts, during planned operations and when a host goes silent.

All requests are POSTs with a body, which the proxy does not repeat once they have reached an instance.
"""

import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import network
import proxies
from host import until
from nodes import Cluster, Node, Spec
from results import NARUN, record, run_parts, size

HOSTS = 3
RATE = size(5_000, 100)
# Enough clients that the rate holds while some requests wait.
CLIENTS = 50
# The load consists of consecutive runs of this length, because h2load cannot be stopped early with its results.
ROUND_S = 5
# How long the load continues after the host has gone silent.
SILENT_S = 6
OPERATIONS = size(8, 4)
# A request that takes longer counts as hanging.
HANGS_AFTER_S = 0.25


class Request(NamedTuple):
    start: float
    status: int
    seconds: float


def load(seconds: int) -> list[Request]:
    """Sends RATE requests per second. A request that was lost with its connection is missing from the result."""
    log = Path("requests.tsv")
    log.unlink(missing_ok=True)
    options = ["--h1", f"-c{CLIENTS}", f"--rps={RATE // CLIENTS}", f"-n{RATE * seconds}", "-d", "body"]
    target = ["-H", ":authority: web.test", f"--log-file={log}", f"http://{network.address(0)}/"]
    subprocess.run([*network.on(None), "h2load", *options, *target], stdout=subprocess.DEVNULL, check=True)
    rows = (map(int, line.split()) for line in log.read_text().splitlines())
    return [Request(start / 1e6, status, duration / 1e6) for start, status, duration in rows]


def last_unanswered(until_time: float) -> float:
    """Sends requests on new connections, and abandons those that hang. Returns when the last bad one was sent."""
    curl = ["curl", "--disable", "--silent", "--fail", "--max-time", str(HANGS_AFTER_S), "-o", "/dev/null"]
    request = ["-d", "x", "-H", "host: web.test", f"http://{network.address(0)}/"]
    last = 0.0
    while (began := time.time()) < until_time:
        if subprocess.run([*network.on(None), *curl, *request], check=False).returncode != 0:
            last = began
    return last


def deploy(node: Node, tag: str, fields: Spec) -> None:
    spec = {"name": "web", "tag": tag, "ports": [{"name": "http"}], "routes": [{"host": "web.test", "tls": "off"}]}
    node.deploy(spec | fields, "./backend", "--wait")


def operations(cluster: Cluster) -> None:
    first, *others = cluster.nodes

    def drain(node: Node) -> None:
        first.cli("node", "drain", node.name, "-y")
        first.cli("node", "uncordon", node.name)
        first.cli("rebalance", "web", "--wait")

    def restart(node: Node) -> None:
        node.process.kill()
        node.process.wait()
        node.launch("start")
        until("all nodes see one another", cluster.is_whole)

    kinds: list[Callable[[int], None]] = [
        lambda turn: deploy(first, f"stop-{turn}", {"order": "stop-first", "replicas": HOSTS}),
        lambda turn: restart(cluster.nodes[turn % HOSTS]),
        lambda turn: deploy(first, f"start-{turn}", {"order": "start-first", "replicas": HOSTS}),
        lambda turn: drain(others[turn % len(others)]),
    ]

    def operate() -> None:
        for number in range(OPERATIONS):
            kinds[number % len(kinds)](number // len(kinds))

    deploy(first, "v1", {"replicas": HOSTS})
    sent = succeeded = 0
    with ThreadPoolExecutor(1) as pool:
        operator = pool.submit(operate)
        while not operator.done():
            sent += RATE * ROUND_S
            succeeded += sum(request.status == 200 for request in load(ROUND_S))
        operator.result()
    record("updates.requests", sent, "")
    record("updates.failed", sent - succeeded, "")


def silent_host(cluster: Cluster) -> None:
    # The ingress would prefer an instance on its own node.
    deploy(cluster.first, "remote", {"nodes": [{"name": "n2"}, {"name": "n3"}]})
    with ThreadPoolExecutor(1) as pool:
        requests = pool.submit(load, SILENT_S + 1)
        time.sleep(1)
        network.cut_off(HOSTS - 1)
        lost = time.time()
        cluster.nodes[-1].kill()
        record("updates.avoided", max(0.0, last_unanswered(lost + SILENT_S) - lost), "s")
    bad = [it for it in requests.result() if it.status != 200 or it.seconds > HANGS_AFTER_S]
    record("updates.silent", max([0.0, *(it.start + it.seconds - lost for it in bad)]), "s")


def main() -> None:
    Path("body").write_text("x")
    Path("backend").write_text(proxies.backend())
    network.create(HOSTS)
    cluster = Cluster(NARUN, "nodes", HOSTS, on_hosts=True)
    cluster.first.options["--ingress-http"] = "0.0.0.0:80"
    with cluster:
        run_parts(lambda: operations(cluster), lambda: silent_host(cluster))


if __name__ == "__main__":
    main()
