"""The problems that a healthy routed service has during updates under load, and while it is idle."""

import time
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import network
from host import background
from nodes import Cluster
from results import BENCHES, NARUN, record, run_parts, size

UPDATES, IDLE_S = size(20, 1), size(1_800, 1)


def update(cluster: Cluster, tag: int) -> None:
    """Alternates between both orders, with a program that takes 3 s to start. A second service connects to this one."""
    spec: dict[str, object] = {
        "name": "web",
        "tag": f"v{tag}",
        "args": ["${NARUN_PORT_HTTP}", ".", "3"],
        "replicas": 2,
        "order": "start-first" if tag % 2 else "stop-first",
        "ports": [{"name": "http"}],
        "routes": [{"host": "web.test", "tls": "off"}],
    }
    cluster.first.deploy(spec, BENCHES / "programs/serial.py", "--wait")


def problems(cluster: Cluster, done: Event) -> set[tuple[str, str]]:
    seen: set[tuple[str, str]] = set()
    while not done.wait(0.5):
        seen |= {(it["subject"], it["code"]) for node in cluster.nodes for it in node.get("/v1/status")["problems"]}
    return seen


def measure() -> None:
    network.create(3)
    cluster, done = Cluster(NARUN, "nodes", 3, on_hosts=True), Event()
    for node in cluster.nodes[:2]:
        node.options["--ingress-http"] = "127.0.0.1:8080"
    load = ["h2load", "--h1", "-c4", "--rps=10", "-D3600", "-H", ":authority: web.test", "http://127.0.0.1:8080/"]
    with cluster, ThreadPoolExecutor(1) as pool:
        update(cluster, 0)
        caller: dict[str, object] = {"name": "caller", "args": ["infinity"], "replicas": 3, "connect": ["web"]}
        cluster.first.deploy(caller, "/bin/sleep", "--wait")
        seen = pool.submit(problems, cluster, done)
        try:
            with background(*network.on(0), *load):
                for tag in range(1, UPDATES + 1):
                    update(cluster, tag)
            time.sleep(IDLE_S)
        finally:
            done.set()
        print(*sorted(seen.result()), sep="\n")
        record("quiet.problems", len(seen.result()), "")


if __name__ == "__main__":
    run_parts(measure)
