"""Visitors behind a load balancer. They send requests at a fixed rate, however long the responses take."""

import contextlib
import http.client
import itertools
import json
import threading
import time
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from .app import SITE
from .cluster import Cluster
from .hosts import INGRESS_PORT, Host
from .system import repeat, spawn

# The kinds of requests take turns in this order.
MIX = ("read", "write", "read", "write", "read", "write", "slow write")
# More than a request waits for an instance, plus the slowest request.
RESPONSE_SECONDS = 25
HEALTH_PATH = "/.well-known/narun/health"
HEALTH_INTERVAL = 0.5
HEALTH_SECONDS = 3


@dataclass
class Request:
    kind: str
    host: Host
    start: float
    end: float | None = None
    error: str | None = None
    page: dict[str, Any] = field(default_factory=dict)
    is_judged: bool = False

    @property
    def succeeded(self) -> bool:
        return self.end is not None and self.error is None


def summarize(failures: Iterable[Request]) -> str:
    counts = Counter(f"{request.kind}: {request.error}" for request in failures)
    return "; ".join(f"{count} x {text}" for text, count in counts.most_common(6))


def connect(host: Host, seconds: float) -> http.client.HTTPConnection:
    connection = http.client.HTTPConnection(host.link.address, INGRESS_PORT, timeout=HEALTH_SECONDS)
    connection.connect()
    connection.sock.settimeout(seconds)
    return connection


def exchange(connection: http.client.HTTPConnection, path: str, body: str | None) -> tuple[str | None, dict[str, Any]]:
    """Sends one request, and returns its error and the app's response."""
    with contextlib.closing(connection):
        try:
            connection.request("POST" if body else "GET", path, body, {"Host": SITE})
            response = connection.getresponse()
            content = response.read()
        except TimeoutError:
            return "no response", {}
        except (OSError, http.client.HTTPException):
            return "connection closed", {}
    page = json.loads(content) if content.startswith(b"{") else {}
    return None if response.status == 200 else f"status {response.status} {page.get('error', '')}".strip(), page


class Clients:
    def __init__(self, cluster: Cluster, slow_seconds: int, rate: float, stop: threading.Event) -> None:
        self.cluster = cluster
        self.slow_seconds = slow_seconds
        self.requests: list[Request] = []
        # The acknowledged rows, and the requests that wrote them.
        self.rows: dict[str, Request] = {}
        self.healthy: set[Host] = set()
        # Since when an ingress node has been accepting connections without responding.
        self.silent_since: dict[Host, float] = {}
        self._numbers = itertools.count()
        self._last_failure = 0.0
        repeat(self._check_all, HEALTH_INTERVAL, stop)
        repeat(lambda: spawn(self._visit, next(self._numbers)), 1 / rate, stop)

    def ingress_hosts(self) -> list[Host]:
        return [host for host in self.cluster.hosts if host.is_ingress]

    def since(self, start: float) -> list[Request]:
        return [request for request in self.requests if request.start >= start]

    def read_rows(self, host: Host) -> set[str] | None:
        try:
            error, page = exchange(connect(host, RESPONSE_SECONDS), "/rows", None)
        except OSError:
            return None
        return None if error else set(page["rows"])

    def _check_all(self) -> None:
        for host in self.ingress_hosts():
            spawn(self._check, host)

    def _check(self, host: Host) -> None:
        try:
            error, _ = exchange(connect(host, HEALTH_SECONDS), HEALTH_PATH, None)
        except OSError:
            error = "no connection"
        if error == "no response":
            self.silent_since.setdefault(host, time.time())
        else:
            self.silent_since.pop(host, None)
        if error and host in self.healthy:
            self.cluster.timeline.add(f"load balancer: removes {host}: {error}")
            self.healthy.discard(host)
        elif not error and host not in self.healthy:
            self.cluster.timeline.add(f"load balancer: adds {host}")
            self.healthy.add(host)

    def _visit(self, number: int) -> None:
        """Sends a request to the next healthy ingress node that accepts the connection."""
        hosts = [host for host in self.ingress_hosts() if host in self.healthy] or self.ingress_hosts()
        if not hosts:
            return
        turn = number % len(hosts)
        request = Request(MIX[number % len(MIX)], hosts[turn], time.time())
        self.requests.append(request)
        row = None if request.kind == "read" else f"row-{number:07}"
        path = f"/?seconds={self.slow_seconds if request.kind == 'slow write' else 0}"
        error: str | None = "no connection"
        for request.host in hosts[turn:] + hosts[:turn]:
            with contextlib.suppress(OSError):
                error, request.page = exchange(connect(request.host, RESPONSE_SECONDS), path, row)
                break
        request.error, request.end = error, time.time()
        if row and not error:
            self.rows[row] = request
        if error and request.end - self._last_failure > 5:
            self._last_failure = request.end
            seconds = request.end - request.start
            self.cluster.timeline.add(
                f"client: a {request.kind} through {request.host} fails in {seconds:.1f} s: {error}"
            )
