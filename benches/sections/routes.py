"""Routes under packet loss and with slow replicas, beside nginx and Caddy, and the time to report an outage."""

import json
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import network
from host import Failed, background, output, until
from nodes import Cluster, Node
from proxies import NGINX_TEMP
from results import BENCHES, NARUN, record, record_version, run_parts, size

PROGRAM = BENCHES / "programs/serial.py"
PORTS = {"narun": 8080, "nginx": 9080, "Caddy": 9081}
# The port and the hosts of each service. The proxies are on host 0.
SERVICES = {"one": (9001, [1]), "three": (9003, [0, 1, 2])}
LOSSES_S = {"short": size(2, 1), "long": size(10, 1)}
REQUESTS = size(300, 12)
SWITCHES = Path("switches").resolve()


def status_of(who: str, service: str) -> str:
    url, host = f"http://127.0.0.1:{PORTS[who]}/", f"Host: {service}.test"
    curl = ["curl", "--disable", "--silent", "--max-time", "1", "-o", "/dev/null", "-w", "%{http_code}", "-H", host]
    return subprocess.run([*network.on(0), *curl, url], capture_output=True, text=True, check=False).stdout


def addresses(service: str) -> list[str]:
    port, hosts = SERVICES[service]
    return [f"{network.address(host)}:{port}" for host in hosts]


def nginx() -> list[str]:
    sites = "".join(
        f"""upstream {name} {{ least_conn; {"".join(f"server {address}; " for address in addresses(name))} }}
        server {{ listen 127.0.0.1:{PORTS["nginx"]}; server_name {name}.test; client_max_body_size 0; location / {{
          proxy_pass http://{name}; proxy_http_version 1.1; proxy_request_buffering off;
          proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $http_connection; }} }}"""
        for name in SERVICES
    )
    http = f"access_log off; {NGINX_TEMP} {sites}"
    Path("nginx.conf").write_text(f"daemon off; pid nginx.pid; events {{}} http {{ {http} }}")
    return ["nginx", "-e", "stderr", "-p", str(Path.cwd()), "-c", "nginx.conf"]


def caddy() -> list[str]:
    def route(name: str) -> dict[str, object]:
        upstreams = [{"dial": address} for address in addresses(name)]
        balancing = {"selection_policy": {"policy": "least_conn"}}
        handler = {"handler": "reverse_proxy", "upstreams": upstreams, "load_balancing": balancing}
        return {"match": [{"host": [f"{name}.test"]}], "handle": [handler]}

    listen, routes = [f"127.0.0.1:{PORTS['Caddy']}"], [route(name) for name in SERVICES]
    server = {"listen": listen, "routes": routes, "automatic_https": {"disable": True}}
    config = {"admin": {"disabled": True}, "apps": {"http": {"servers": {"a": server}}}}
    Path("caddy.json").write_text(json.dumps(config))
    return ["caddy", "run", "--config", "caddy.json"]


def spreading(who: str) -> None:
    def duration(service: str) -> float:
        until(f"{who} serves {service}", lambda: status_of(who, service) == "200")
        load = ["h2load", "--h1", "-c6", f"-n{REQUESTS}", "-H", f":authority: {service}.test"]
        start = time.monotonic()
        report = output(*network.on(0), *load, f"http://127.0.0.1:{PORTS[who]}/work")
        if f"{REQUESTS} 2xx" not in report:
            raise Failed(f"requests to {who} have failed:\n{report}")
        return time.monotonic() - start

    record("routes.spread", duration("three") / duration("one"), "", who)


def packet_loss(name: str, seconds: int) -> None:
    """All proxies meet the same loss."""
    program = [*network.on(0), sys.executable, str(BENCHES / "programs/visitors.py")]
    start = partial(subprocess.Popen, stdout=subprocess.PIPE, bufsize=0)
    visitors = {who: start([*program, str(port), str(seconds + 3)]) for who, port in PORTS.items()}
    if not all(process.stdout and process.stdout.readline() for process in visitors.values()):
        raise Failed("the visitors have not started")
    network.cut_off(1)
    time.sleep(seconds)
    network.reconnect()
    for who, process in visitors.items():
        record(f"routes.lost.{name}", int(process.communicate()[0]), "", who)


def until_problem(node: Node, start: Callable[[], object], end: Callable[[], object], has_visitor: bool) -> float:
    def is_failing() -> bool:
        if has_visitor:
            status_of("narun", "one")
        return any(problem["code"] == "route-failing" for problem in node.get("/v1/status")["problems"])

    until("the route works", lambda: not is_failing(), every=0.5)
    start()
    since = time.monotonic()
    until("the route has a problem", is_failing, every=0.5)
    elapsed = time.monotonic() - since
    end()
    return elapsed


def outages(node: Node) -> None:
    nft, switch = partial(output, *network.on(1), "nft"), SWITCHES / "broken"

    def drop(port: int) -> None:
        chain = "add table inet t; add chain inet t i { type filter hook input priority 0; }"
        nft(f"{chain}; add rule inet t i tcp dport {port} drop")

    for key, port in [("tunnel", node.get("/v1/nodes/n2")["tunnel_port"]), ("port", SERVICES["one"][0])]:
        elapsed = until_problem(node, partial(drop, port), partial(nft, "delete table inet t"), has_visitor=False)
        record(f"routes.problem.{key}", elapsed, "s")
    record("routes.problem.errors", until_problem(node, switch.touch, switch.unlink, has_visitor=True), "s")


def main() -> None:
    network.create(3)
    SWITCHES.mkdir()
    cluster = Cluster(NARUN, "nodes", 3, on_hosts=True)
    cluster.first.options["--ingress-http"] = f"127.0.0.1:{PORTS['narun']}"
    record_version("nginx", "nginx", "-v")
    record_version("Caddy", "caddy", "version")
    with cluster, background(*network.on(0), *nginx()), background(*network.on(0), *caddy()):
        for name, (port, hosts) in SERVICES.items():
            spec: dict[str, object] = {
                "name": name,
                "args": [str(port), str(SWITCHES)],
                "nodes": [{"name": f"n{host + 1}"} for host in hosts],
                "ports": [{"name": "http", "port": port}],
                "routes": [{"host": f"{name}.test", "tls": "off"}],
            }
            cluster.first.deploy(spec, PROGRAM, "--wait")
        losses = [partial(packet_loss, name, seconds) for name, seconds in LOSSES_S.items()]
        run_parts(*(partial(spreading, who) for who in PORTS), *losses, partial(outages, cluster.first))


if __name__ == "__main__":
    main()
