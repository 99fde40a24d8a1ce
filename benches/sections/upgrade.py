"""`narun upgrade` on ten nodes that serve requests and fire schedules.

All requests are POSTs with a body, which the proxy does not repeat once they have reached an instance.
"""

import hashlib
import http.client
import shutil
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import proxies
from host import output, until
from nodes import Cluster, Node
from results import BENCHES, NARUN, STAMP, record, run_parts, size
from stamps import Stamps

NODES = size(10, 3)
RATE, CLIENTS = size(500, 20), 10
PORT = 8080
# The leases have settled after this time, and late slots have started.
SETTLE_S = 5


def client(is_over: threading.Event) -> list[bool]:
    """Returns whether each request succeeded. The requests share a connection until the proxy closes it."""
    results, due = [], time.monotonic()
    connection = http.client.HTTPConnection("127.0.0.1", PORT, timeout=30)
    while not is_over.wait(max(0, due - time.monotonic())):
        due += CLIENTS / RATE
        try:
            connection.request("POST", "/", b"x", {"Host": "web.test"})
            results.append(connection.getresponse().read() == proxies.BODY.encode())
        except (OSError, http.client.HTTPException) as error:
            print(repr(error), file=sys.stderr)
            connection.close()
            results.append(False)
    return results


def deploy(node: Node, stamps: Stamps) -> None:
    Path("backend").write_text(proxies.backend())
    web = {"name": "web", "replicas": NODES, "ports": [{"name": "http"}], "health": {"tcp": {}}}
    node.deploy(web | {"routes": [{"host": "web.test", "tls": "off"}]}, "./backend", "--wait")
    tick = {"nodes": [{"name": "any"}], "cronSchedule": "* * * * * *", "concurrencyPolicy": "allow"}
    node.deploy_many([{**tick, "name": f"s{n}", "args": stamps.args(f"s{n}")} for n in range(NODES)], STAMP)
    until("all schedules fire", lambda: len({stamp.name for stamp in stamps.read()}) == NODES)
    time.sleep(SETTLE_S)


def measure() -> None:
    shutil.copy(NARUN, "new")
    output(BENCHES.parent / "tests/set-version.sh", "new", "90.0.0")
    digest, stamps, is_over = hashlib.sha256(Path("new").read_bytes()).hexdigest(), Stamps("stamps"), threading.Event()
    cluster = Cluster(NARUN, "nodes", NODES)
    cluster.first.options |= {"--ingress-http": f"127.0.0.1:{PORT}", "--ingress-https": "off"}
    with cluster, ThreadPoolExecutor(CLIENTS) as pool:
        deploy(cluster.first, stamps)
        clients = [pool.submit(client, is_over) for _ in range(CLIENTS)]
        try:
            began = time.time()
            cluster.first.cli("upgrade", "new", "--digest", digest)
            ended = time.time()
            time.sleep(SETTLE_S)
        finally:
            is_over.set()
        requests = [succeeded for one in clients for succeeded in one.result()]
    slots = range(int(began), int(ended) + 2)
    runs = [(stamp.name, stamp.slot) for stamp in stamps.read() if stamp.slot in slots]
    record("upgrade.time", ended - began, "s")
    record("upgrade.requests", len(requests), "")
    record("upgrade.failed", requests.count(False), "")
    record("upgrade.slots", NODES * len(slots), "")
    record("upgrade.missed", NODES * len(slots) - len(set(runs)), "")
    record("upgrade.doubled", len(runs) - len(set(runs)), "")


if __name__ == "__main__":
    run_parts(measure)
