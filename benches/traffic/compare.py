#!/usr/bin/env python3
"""CPU time per request and memory of narun's proxy and of other proxies, all in front of the same nginx.

  compare.py NARUN FOLDER PART...

The names of network namespaces are this process's own.
"""

import json
import os
import re
import shutil
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent / "cron"))

import others
from nodes import Cluster, Node, Star, until

ENTER = ["nsenter", "--net=/run/netns/h0", "--"]
HTTP, HTTPS = 8080, 8443
ROUNDS, ROUND_S = 3, 2
CONNECTIONS = int(os.environ.get("CONNECTIONS", "10000"))
# 32 requests are open at once in both cases.
LOADS = {
    "HTTP/1.1": ("http", ["--h1", "-c32", "-H", ":authority: plain.test"]),
    "HTTP/2 over TLS": ("https", ["-c4", "-m8"]),
}

BACKEND = f"""#!/bin/sh
cat >nginx.conf <<END
daemon off; master_process off; pid nginx.pid;
events {{ worker_connections 4096; }}
http {{
  access_log off; keepalive_requests 100000000; {others.NGINX_TEMP}
  server {{ listen 127.0.0.1:$NARUN_PORT_HTTP; listen 127.0.0.1:{others.BACKEND}; return 200 "hello, world"; }}
}}
END
exec {shutil.which("nginx")} -e stderr -p . -c nginx.conf
"""


@dataclass
class Proxy:
    name: str
    pids: list[int]
    ports: dict[str, int]

    def url(self, scheme: str, path: str = "/") -> str:
        return f"{scheme}://127.0.0.1:{self.ports[scheme]}{path}"


def say(what: str, **figures: object) -> None:
    print(json.dumps({"what": what, **figures}), flush=True)


def run(*words: object, text: str | None = None) -> str:
    done = subprocess.run(list(map(str, words)), input=text, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise SystemExit(f"{words}: {done.stderr}")
    return done.stdout


def responds(url: str) -> bool:
    words = [*ENTER, "curl", "--disable", "--silent", "--fail", "--insecure", "--noproxy", "*", "-m", "5", url]
    return subprocess.run(words, capture_output=True, check=False).returncode == 0


def stat(pid: int) -> list[str]:
    """The fields of /proc/PID/stat after the name."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()


def descendants(pid: int) -> list[int]:
    files = Path(f"/proc/{pid}/task").glob("*/children")
    children = [int(child) for file in files for child in file.read_text().split()]
    return [*children, *(found for child in children for found in descendants(child))]


def cpu_seconds(pids: list[int]) -> float:
    return sum(int(ticks) for pid in pids for ticks in stat(pid)[11:13]) / os.sysconf("SC_CLK_TCK")


def memory_mib(pids: list[int], field: str) -> float:
    text = "".join(Path(f"/proc/{pid}/status").read_text() for pid in pids)
    return round(sum(map(int, re.findall(rf"{field}:\s+(\d+)", text))) / 1024, 1)


def proxy_pids(node: Node) -> list[int]:
    def is_proxy(pid: int) -> bool:
        return Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[1:2] == [b"proxy"]

    try:
        return list(filter(is_proxy, descendants(node.keeper())))
    except OSError:
        return []


@contextmanager
def started(name: str, node: Node, folder: Path) -> Iterator[Proxy]:
    """A new process of the proxy, which has served one request."""
    if name == "narun":
        old = proxy_pids(node)
        for pid in old:
            os.kill(pid, signal.SIGKILL)
        pids = until("a new proxy", lambda: [pid for pid in proxy_pids(node) if pid not in old])
        proxy = Proxy(name, pids, {"http": HTTP, "https": HTTPS})
        until("narun responds", lambda: responds(proxy.url("https")))
        yield proxy
        return
    words = others.ALL[name](folder, folder / "site.pem")
    environment = {"PATH": os.environ["PATH"], "HOME": str(folder)}
    with open(folder / f"{name}.log", "ab") as log:
        process = subprocess.Popen([*ENTER, *words], stdout=log, stderr=log, env=environment)
    try:
        proxy = Proxy(name, [], {"http": others.HTTP, "https": others.HTTPS})
        until(f"{name} responds", lambda: process.poll() is not None or responds(proxy.url("https")))
        if process.poll() is not None:
            raise SystemExit(f"{name} has exited: {(folder / f'{name}.log').read_text()}")
        proxy.pids = [process.pid, *descendants(process.pid)]
        yield proxy
    finally:
        process.terminate()
        process.wait()


def measure_cpu(what: str, proxy: Proxy, path: str, groups: dict[str, list[int]]) -> None:
    """Reports the median CPU time per request of each group of processes."""
    for protocol, (scheme, options) in LOADS.items():
        rounds = []
        for _ in range(ROUNDS):
            before = {name: cpu_seconds(pids) for name, pids in groups.items()}
            report = run(*ENTER, "h2load", "-D", ROUND_S, *options, proxy.url(scheme, path))
            counts = re.search(r"status codes: (\d+) 2xx, 0 3xx, 0 4xx, 0 5xx", report)
            if not counts or " 0 failed" not in report:
                raise SystemExit(f"{proxy.name} failed requests:\n{report}")
            requests = int(counts[1])
            costs = {name: (cpu_seconds(pids) - before[name]) / requests * 1e6 for name, pids in groups.items()}
            rounds.append({**costs, "requests_per_s": requests / ROUND_S})
        medians = {key: round(statistics.median(one[key] for one in rounds), 1) for key in rounds[0]}
        say(what, proxy=proxy.name, protocol=protocol, **medians)


def measure_memory(proxy: Proxy, protocol: str) -> None:
    idle = {"idle_mib": memory_mib(proxy.pids, "VmRSS"), "idle_anonymous_mib": memory_mib(proxy.pids, "RssAnon")}
    hold = [sys.executable, str(Path(__file__).with_name("hold.py")), str(proxy.ports["https"]), str(CONNECTIONS)]
    with subprocess.Popen([*ENTER, *hold, protocol], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        if holder.stdout is None or not holder.stdout.readline():
            raise SystemExit(f"{proxy.name} did not hold {CONNECTIONS} connections")
        time.sleep(1)
        held = memory_mib(proxy.pids, "VmRSS")
        if sum(len(os.listdir(f"/proc/{pid}/fd")) for pid in proxy.pids) < CONNECTIONS:
            raise SystemExit(f"{proxy.name} has closed some of the {CONNECTIONS} connections")
    say("memory", proxy=proxy.name, protocol=f"{protocol} over TLS", connections=CONNECTIONS, mib=held, **idle)


def deploy(node: Node, folder: Path) -> None:
    """`/` leads to an instance on the ingress node, and `/far` to one on the other node."""
    pem, backend = folder / "site.pem", folder / "backend"
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout=-"]
    pem.write_text(run("openssl", "req", "-x509", *key, "-subj=/CN=bench", "-addext=subjectAltName=IP:127.0.0.1"))
    backend.write_text(BACKEND)
    backend.chmod(0o755)
    run(node.binary, "secret", "set", "site", "--data-dir", node.data, text=pem.read_text())
    for name, host, path in [("near", "n1", "/"), ("far", "n2", "/far")]:
        routes = [
            {"host": "plain.test", "path": path, "tls": "off"},
            {"host": "127.0.0.1", "path": path, "tls": {"secret": "site"}},
        ]
        spec = {"name": name, "tag": "v1", "nodes": [{"name": host}], "ports": [{"name": "http"}], "routes": routes}
        run(node.binary, "deploy", "--config", "-", backend, "--wait", "--data-dir", node.data, text=json.dumps(spec))


def main() -> None:
    binary, folder, parts = sys.argv[1], Path(sys.argv[2]), sys.argv[3:]
    names = os.environ.get("PROXIES", "").split() or ["narun", *filter(shutil.which, others.ALL)]
    cluster = Cluster(binary, folder / "nodes", 2, Star(2))
    near, far = cluster.nodes
    near.options += ["--ingress-http", f"127.0.0.1:{HTTP}", "--ingress-https", f"127.0.0.1:{HTTPS}"]
    with cluster:
        deploy(near, folder)
        for name in names if "cpu" in parts else []:
            with started(name, near, folder) as proxy:
                # The keeper stores narun's access log. The other proxies write none.
                log = {"keeper_us": [near.keeper()]} if name == "narun" else {}
                measure_cpu("CPU per request", proxy, "/", {"us": proxy.pids, **log})
                if name == "narun":
                    until("the other host responds", lambda: responds(proxy.url("https", "/far")))
                    groups = {"us": proxy.pids + proxy_pids(far), "ingress_us": proxy.pids}
                    measure_cpu("CPU per request to another host", proxy, "/far", groups)
        for name in names if "memory" in parts else []:
            for protocol in ("http/1.1", "h2"):
                with started(name, near, folder) as proxy:
                    measure_memory(proxy, protocol)


if __name__ == "__main__":
    main()
