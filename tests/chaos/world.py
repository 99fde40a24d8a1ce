"""One cluster under test: its parts, what the operator expects of it, and the current step."""

import json
import re
import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

from .app import App, Revision
from .buckets import Gateway
from .clients import Clients
from .cluster import Cluster, Result, query
from .hosts import Host
from .monitor import Monitor, Webhook
from .timeline import Timeline

# The `--timeout` of commands that wait. During a fault, a command may be unable to finish.
PATIENT_TIMEOUT = "150s"
FAULT_TIMEOUT = "40s"
# How narun names a part that a rollback leaves at an earlier revision than the others.
STAYS_BEHIND = re.compile(r"`([\w-]+)` had not run revision")


@dataclass(frozen=True)
class Finding:
    """A failed check, and what preceded it."""

    check: str
    symptom: str
    operations: tuple[str, ...]
    faults: tuple[str, ...]


@dataclass
class Step:
    number: int
    random: Random
    operations: tuple[str, ...] = ()
    faults: tuple[str, ...] = ()
    start: float = field(default_factory=time.time)
    healed_at: float = 0
    # The hosts and the buckets that have a fault.
    victims: list[Host] = field(default_factory=list)
    broken_buckets: set[str] = field(default_factory=set)
    # Whether a deploy can finish before the step's faults are healed.
    can_finish_deploy: bool = True
    deploy_errors: list[str] = field(default_factory=list)
    # The ready instances of the routed part before the step.
    replicas: int = 0
    may_fail_requests: bool = False
    is_maintenance: bool = False
    has_deployed: bool = False
    # The hosts that the operator adds or takes out of service.
    changed_hosts: list[Host] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)


@dataclass
class Expectation:
    """What the commands have promised so far."""

    checkout: Revision
    # The revisions that may be in service, oldest first. There are several after a command with an unknown outcome.
    candidates: list[Revision]
    # The revisions to which the operator can roll back, by number.
    history: dict[int, Revision] = field(default_factory=dict)
    # The intervals whose writes narun has reported as lost.
    losses: list[tuple[float, float]] = field(default_factory=list)
    has_failed_deploy: bool = False
    was_rebuilt: bool = False
    # The services that a rollback has said stay at an earlier revision than the others.
    behind: set[str] = field(default_factory=set)
    # Requests and slots before these times have been checked.
    calm_since: float = 0
    slots_since: float = 0
    reported_leaks: set[str] = field(default_factory=set)


class World:
    def __init__(
        self,
        app: App,
        cluster: Cluster,
        narun_binary: Path,
        gateways: dict[str, Gateway],
        coverage: Counter[str],
        request_rate: float,
    ) -> None:
        self.narun_binary = narun_binary
        self.app = app
        self.settings = app.settings
        self.cluster = cluster
        self.gateways = gateways
        self.coverage = coverage
        self.directory = cluster.directory
        self.timeline: Timeline = cluster.timeline
        self.stop = threading.Event()
        self.clients = Clients(cluster, self.settings.slow_request_seconds, request_rate, self.stop)
        self.monitor = Monitor(cluster, self.stop)
        self.webhook = Webhook()
        first = Revision(self.settings.replicas)
        self.expected = Expectation(first, [first])
        self.step = Step(0, Random(0))

    def close(self) -> None:
        self.stop.set()
        self.webhook.shutdown()
        self.webhook.server_close()
        self.cluster.destroy(*self.cluster.hosts)

    def check(self, name: str, symptom: str | None) -> None:
        """Counts a check that had something to check. It failed if there is a symptom."""
        self.coverage[f"check {name}"] += 1
        if symptom:
            self.timeline.add(f"check `{name}` fails: {symptom}")
            self.step.findings.append(Finding(name, symptom, self.step.operations, self.step.faults))

    def sound_hosts(self) -> list[Host]:
        """The hosts that are in service and have no fault."""
        return [host for host in self.cluster.hosts if host.is_in_service and host not in self.step.victims]

    def narun(self, *arguments: str | Path, on: Host | None = None, has_timeout: bool = True) -> Result:
        """Runs an operator's command, by default on a random host without a fault."""
        timeout = ["--timeout", FAULT_TIMEOUT if self.step.faults else PATIENT_TIMEOUT] if has_timeout else []
        result = self.cluster.run(on or self.step.random.choice(self.sound_hosts()), *arguments, *timeout)
        self.check("deadline", f"`narun {arguments[0]}` does not end" if result.code is None else None)
        return result

    def require_progress(self, result: Result) -> bool:
        """Checks that a valid command has succeeded, unless there is a fault. Returns whether it has."""
        if not self.step.faults:
            self.check("progress", None if result.succeeded else result.error)
        return result.succeeded

    def query(self, *arguments: str) -> Any:
        """The JSON output of the first host without a fault that responds, or None."""
        return next((output for host in self.sound_hosts() if (output := query(host, *arguments)) is not None), None)

    def hosts_of(self, role: str) -> list[Host]:
        """The hosts that run a part of the app."""
        service = self.expected.checkout.names.service(role)
        rows = self.query("service", "list") or []
        names = {row["node"] for row in rows if row["service"] == service and row["running"]}
        return [host for host in self.cluster.hosts if host.name in names]

    def count_replicas(self) -> int:
        return len(self.query("service", "endpoints", self.expected.checkout.names.service("web")) or [])

    def pick_host(self, random: Random, role: str | None = None) -> Host:
        """Chooses a host by its role, so that a seed repeats wherever narun has placed the parts."""
        drawn, fraction = random.choice(("web", "database", "worker", "ingress", "any")), random.random()
        role = role or drawn
        if role == "ingress":
            hosts = self.clients.ingress_hosts()
        else:
            hosts = (role != "any" and self.hosts_of(role)) or self.cluster.hosts
        return hosts[int(fraction * len(hosts))]

    def evidence(self, kind: str) -> list[dict[str, Any]]:
        """What the app's programs have recorded."""
        path = self.app.evidence / kind
        return [json.loads(line) for line in path.read_text().split("\n")[:-1]] if path.exists() else []

    def bucket_options(self, bucket: str) -> list[str | Path]:
        """The URL of this cluster's prefix in a bucket, and the options that open it."""
        url = f"s3://{bucket}/{self.directory.name}"
        return [url, "--endpoint", self.gateways[bucket].endpoint, "--passphrase-file", self.directory / "passphrase"]

    def bucket_folder(self, bucket: str) -> Path:
        """Where MinIO stores this cluster's objects."""
        return self.gateways[bucket].directory / self.directory.name

    @property
    def buckets(self) -> list[str]:
        return [target for target in self.settings.backup_to if target != "nodes"]
