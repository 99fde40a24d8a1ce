"""CPU time per request and memory of narun's proxy and of other proxies, all in front of the same nginx."""

import os
import re
import statistics
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

import network
import proxies
from host import Failed, arguments, background, cpu_seconds, family, memory, output, until
from nodes import Cluster, Node
from results import BENCHES, NARUN, record, record_version, run_parts, size

ROUNDS, ROUND_S = size(3, 1), 1
CONNECTIONS = size(10_000, 20)
# The ports of narun's ingress, and of the other proxies.
OWN_PORTS, OTHER_PORTS = {"http": 8080, "https": 8443}, {"http": proxies.HTTP, "https": proxies.HTTPS}
# 32 requests are open at once in both cases.
LOADS = {"http": ["--h1", "-c32", "-H", ":authority: plain.test"], "https": ["-c4", "-m8"]}
PEM = Path("site.pem").resolve()


def wait_for_response(ports: dict[str, int], path: str = "/") -> None:
    url = f"https://127.0.0.1:{ports['https']}{path}"
    curl = [*network.on(0), "curl", "--disable", "--silent", "--fail", "--insecure", "--max-time", "5", url]
    until(f"{url} responds", lambda: subprocess.run(curl, capture_output=True, check=False).returncode == 0)


def cpu_per_request(pids: list[int], scheme: str, ports: dict[str, int], path: str = "/") -> float:
    rounds = []
    for _ in range(ROUNDS):
        before, url = cpu_seconds(pids), f"{scheme}://127.0.0.1:{ports[scheme]}{path}"
        report = output(*network.on(0), "h2load", "-D", str(ROUND_S), *LOADS[scheme], url)
        counts = re.search(r"status codes: ([1-9]\d*) 2xx, 0 3xx, 0 4xx, 0 5xx", report)
        if not counts or " 0 failed" not in report:
            raise Failed(f"requests to {url} have failed:\n{report}")
        rounds.append((cpu_seconds(pids) - before) / int(counts[1]))
    return statistics.median(rounds)


def measure_cpu(who: str, pids: list[int], ports: dict[str, int], key: str = "traffic") -> None:
    for scheme in LOADS:
        record(f"{key}.{scheme}", cpu_per_request(pids, scheme, ports), "s", who)


def measure_memory(who: str, pids: list[int], ports: dict[str, int]) -> None:
    hold = [*network.on(0), sys.executable, str(BENCHES / "programs/hold.py"), str(ports["https"]), str(CONNECTIONS)]
    with subprocess.Popen(hold, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        if holder.stdout is None or not holder.stdout.readline():
            raise Failed(f"{who} has not accepted {CONNECTIONS} connections")
        time.sleep(1)
        if sum(len(os.listdir(f"/proc/{pid}/fd")) for pid in pids) < CONNECTIONS:
            raise Failed(f"{who} has closed some of the {CONNECTIONS} connections")
        record("traffic.memory", memory(pids), "B", who)


def proxy_pids(node: Node) -> list[int]:
    return [pid for pid in node.pids() if arguments(pid)[1:2] == ["proxy"]]


def narun(near: Node, far: Node) -> None:
    wait_for_response(OWN_PORTS)
    wait_for_response(OWN_PORTS, "/far")
    measure_cpu("narun", proxy_pids(near), OWN_PORTS)
    record("traffic.far", cpu_per_request(proxy_pids(near) + proxy_pids(far), "http", OWN_PORTS, "/far"), "s")
    measure_memory("narun", proxy_pids(near), OWN_PORTS)
    measure_cpu("narun", [*proxy_pids(near), near.keeper()], OWN_PORTS, "traffic.logged")
    near.cli("settings", "set", "ingress.access-log", "off")
    # The setting reaches the proxy within milliseconds.
    time.sleep(1)
    measure_cpu("narun", proxy_pids(near), OWN_PORTS, "traffic.unlogged")


def nginx_with_log() -> None:
    with background(*network.on(0), *proxies.nginx(Path.cwd(), PEM, has_log=True)) as proxy:
        wait_for_response(OTHER_PORTS)
        measure_cpu("nginx", family(proxy.pid), OTHER_PORTS, "traffic.logged")


def other(who: str) -> None:
    command = proxies.ALL[who](Path.cwd(), PEM)
    record_version(who, command[0], "version" if who == "Caddy" else "-v")
    with background(*network.on(0), *command) as proxy:
        wait_for_response(OTHER_PORTS)
        measure_cpu(who, family(proxy.pid), OTHER_PORTS)
        if who == "nginx":
            measure_cpu(who, family(proxy.pid), OTHER_PORTS, "traffic.unlogged")
            measure_memory(who, family(proxy.pid), OTHER_PORTS)


def deploy(node: Node) -> None:
    """`/` leads to an instance on the ingress node, and `/far` to an instance on the other node."""
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout=-"]
    PEM.write_text(output("openssl", "req", "-x509", *key, "-subj=/CN=bench", "-addext=subjectAltName=IP:127.0.0.1"))
    Path("backend").write_text(proxies.backend(proxies.BACKEND))
    node.cli("secret", "set", "site", text=PEM.read_text())
    for name, host, path in [("near", "n1", "/"), ("far", "n2", "/far")]:
        routes = [
            {"host": "plain.test", "path": path, "tls": "off"},
            {"host": "127.0.0.1", "path": path, "tls": {"secret": "site"}},
        ]
        spec = {"name": name, "nodes": [{"name": host}], "ports": [{"name": "http"}], "routes": routes}
        node.deploy(spec, "./backend", "--wait")


def main() -> None:
    network.create(2)
    cluster = Cluster(NARUN, "nodes", 2, on_hosts=True)
    cluster.first.options |= {f"--ingress-{scheme}": f"127.0.0.1:{port}" for scheme, port in OWN_PORTS.items()}
    with cluster:
        deploy(cluster.first)
        run_parts(partial(narun, *cluster.nodes), nginx_with_log, *(partial(other, who) for who in proxies.ALL))


if __name__ == "__main__":
    main()
