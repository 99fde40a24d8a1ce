"""A rolling upgrade under load.

  rolling.py NARUN FOLDER NODES RATE

FOLDER has the programs `stamp` and `new`. Every node runs an instance of nginx, and the first one is the ingress. All
requests are POSTs with a body, which the proxy does not repeat once they have reached an instance.
"""

import hashlib
import http.client
import json
import os
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent / "cron"))

from nodes import Cluster, Node, until
from stamps import Stamps

CLIENTS = 10
PORT = 8080
# Slots that are late start within this time.
SETTLE_S = 10

PROGRAM = """#!/bin/sh
cat >nginx.conf <<END
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {}
http {
  access_log off; keepalive_requests 1000000;
  client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
  server { listen 127.0.0.1:$NARUN_PORT_HTTP; return 200 ok; }
}
END
exec nginx -e stderr -p . -c nginx.conf
"""


def narun(node: Node, *words: str) -> str:
    command = [node.binary, *words, "--data-dir", node.data]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def client(pause_s: float, is_over: threading.Event) -> list[tuple[bool, float]]:
    """Whether each request succeeded, and its duration. The requests share a connection until the proxy closes it."""
    results, due = [], time.monotonic()
    connection = http.client.HTTPConnection("127.0.0.1", PORT, timeout=30)
    while not is_over.wait(max(0, due - time.monotonic())):
        began, due = time.monotonic(), due + pause_s
        try:
            connection.request("POST", "/", b"x", {"Host": "web.test"})
            response = connection.getresponse()
            is_good = response.read() == b"ok"
        except (OSError, http.client.HTTPException) as error:
            print(repr(error), file=sys.stderr)
            connection.close()
            is_good = False
        results.append((is_good, time.monotonic() - began))
    return results


def pids(node: Node) -> list[int]:
    return [one["pid"] for one in json.loads(narun(node, "service", "info", "web", "-o", "json"))["instances"]]


def measure(cluster: Cluster, rate: int) -> None:
    first, size, stamps = cluster.nodes[0], len(cluster.nodes), Stamps(Path("stamps").resolve())
    Path("web").write_text(PROGRAM)
    route = "ports: [{name: http}], health: {tcp: {}}, routes: [{host: web.test, tls: off}]"
    Path("web.yaml").write_text(f"{{name: web, tag: v1, replicas: {size}, {route}}}")
    narun(first, "deploy", "--config", "web.yaml", "./web", "--wait")
    names = [f"tick-{number}" for number in range(size)]
    spec = "nodes: [{name: any}]\ncronSchedule: '* * * * * *'\nconcurrencyPolicy: allow\n"
    cluster.deploy({name: f"{spec}args: ['{stamps.path}', '{name}']\n" for name in names}, "stamp")
    until("all schedules fire", lambda: len({stamp[0] for stamp in stamps.look()}) == size)
    time.sleep(SETTLE_S)

    before, digest, is_over = pids(first), hashlib.sha256(Path("new").read_bytes()).hexdigest(), threading.Event()
    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = [pool.submit(client, CLIENTS / rate, is_over) for _ in range(CLIENTS)]
        try:
            began = time.time()
            narun(first, "upgrade", "new", "--digest", digest)
            ended = time.time()
            time.sleep(SETTLE_S)
        finally:
            is_over.set()
    requests = [request for one in clients for request in one.result()]
    slots = range(int(began), int(ended) + 2)
    runs = [(name, slot, at / 1e3 - slot) for name, at, slot, _, _ in stamps.look() if slot in slots]
    counts = Counter((name, slot) for name, slot, _ in runs)
    figures = {
        "what": f"upgrade of {size} nodes under load",
        "seconds": round(ended - began, 1),
        "requests": len(requests),
        "failed_requests": sum(not is_good for is_good, _ in requests),
        "slowest_request_ms": round(max(duration for _, duration in requests) * 1e3),
        "slots": size * len(slots),
        "missed_slots": size * len(slots) - len(counts),
        "doubled_slots": len(runs) - len(counts),
        "latest_slot_s": round(max(late for _, _, late in runs), 1),
        "restarted_instances": len(set(before) - set(pids(first))),
    }
    print(json.dumps(figures))


def main() -> None:
    binary, folder, size, rate = sys.argv[1:]
    os.chdir(folder)
    cluster = Cluster(binary, Path(folder) / "nodes", int(size))
    cluster.nodes[0].options += ["--ingress-http", f"127.0.0.1:{PORT}", "--ingress-https", "off"]
    with cluster:
        measure(cluster, int(rate))


main()
