"""What narun reports: the problems in `narun status`, and the notifications that a webhook receives."""

import itertools
import json
import threading
import time
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any

from .cluster import Cluster, query
from .hosts import Host
from .network import ROUTER
from .system import repeat, spawn

STATUS_INTERVAL = 1
# The kinds of problems that can explain failing requests, and the codes among them that cannot.
OUTAGE_KINDS = {"node", "service", "app", "instance", "ledger", "route"}
OUTAGE_CODES = {"volume-unreachable", "volume-outdated", "volume-missing"}
HARMLESS_CODES = {"app-rolled-back", "update-rolled-back", "older-version", "stops-first"}


@dataclass(frozen=True)
class Problem:
    kind: str
    code: str
    subject: str
    message: str
    hint: str

    def __str__(self) -> str:
        return f"{self.code} {self.subject}: {self.message}"

    @property
    def explains_outage(self) -> bool:
        return self.code in OUTAGE_CODES or (self.kind in OUTAGE_KINDS and self.code not in HARMLESS_CODES)


@dataclass(frozen=True)
class Failover:
    snapshot_taken_at: str
    started_at: str


def problems_in(status: dict[str, Any]) -> list[Problem]:
    return [
        Problem(entry["kind"], entry["code"], entry["subject"], entry["message"], entry.get("hint") or "")
        for entry in status["problems"]
    ]


class Monitor:
    """Queries the nodes in turn."""

    def __init__(self, cluster: Cluster, stop: threading.Event) -> None:
        self.cluster = cluster
        self.samples: list[tuple[float, list[Problem]]] = []
        # By ID. `narun volume transfers` shows only the latest transfer, and forgets the time of a deleted snapshot.
        self.failovers: dict[str, Failover] = {}
        self._turns = itertools.count()
        self._last_seen: dict[tuple[str, str], float] = {}
        repeat(lambda: spawn(self._sample), STATUS_INTERVAL, stop)

    def between(self, start: float, end: float) -> list[list[Problem]]:
        return [problems for at, problems in self.samples if start <= at <= end]

    def recent(self) -> list[Problem]:
        """The problems of the last round of queries."""
        now = time.time()
        return [problem for sample in self.between(now - len(self.cluster.hosts), now) for problem in sample]

    def _sample(self) -> None:
        hosts = self.cluster.hosts
        host = hosts[next(self._turns) % len(hosts)] if hosts else None
        if not host or not (status := query(host, "status")):
            return
        now, problems = time.time(), problems_in(status)
        self.samples.append((now, problems))
        for problem in problems:
            if now - self._last_seen.get((problem.code, problem.subject), 0) > 10:
                self.cluster.timeline.add(f"status on {status['node']}: {problem}\nhint: {problem.hint}")
            self._last_seen[problem.code, problem.subject] = now
        if any(problem.code in ("node-down", "volume-kept-aside") for problem in problems):
            self.collect_failovers(host)

    def collect_failovers(self, host: Host) -> None:
        for transfer in query(host, "volume", "transfers") or []:
            is_new = (
                transfer["kind"] == "failover" and transfer["state"] == "done" and transfer["id"] not in self.failovers
            )
            if is_new and (taken_at := transfer["volumes"][0]["taken_at"]):
                self.cluster.timeline.add(f"failover from {transfer['from']} to {transfer['to']}, to {taken_at}")
                self.failovers[transfer["id"]] = Failover(taken_at, transfer["started_at"])


class Webhook(ThreadingTCPServer):
    daemon_threads = True

    def __init__(self) -> None:
        super().__init__((ROUTER, 0), Delivery)
        self.url = f"http://{ROUTER}:{self.server_address[1]}/"
        self.notices: list[dict[str, Any]] = []
        spawn(self.serve_forever)

    def handle_error(self, request: object, client_address: object) -> None:
        """Connections break whenever a host is killed."""


class Delivery(BaseHTTPRequestHandler):
    server: Webhook

    def do_POST(self) -> None:
        self.server.notices += json.loads(self.rfile.read(int(self.headers["Content-Length"])))["data"]["notices"]
        self.send_response_only(204)
        self.end_headers()
