"""A set of hosts, and the CLI with which the operator controls them."""

import json
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .buckets import ACCESS_KEY, SECRET_KEY
from .hosts import Host
from .system import SetupError, require
from .timeline import Timeline

# No command gets a longer `--timeout`, so a command that takes longer hangs.
COMMAND_SECONDS = 300
QUERY_SECONDS = 10
CLI_VARIABLES = {
    "PATH": "/usr/bin:/bin",
    "NO_COLOR": "1",
    "AWS_ACCESS_KEY_ID": ACCESS_KEY,
    "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
}
# How a failing command states that its change may still take effect.
UNKNOWN_OUTCOME = re.compile(r"continues|outcome is unknown|may (still|have|already)")


@dataclass(frozen=True)
class Result:
    # None if the command was killed.
    code: int | None
    stdout: str
    stderr: str

    @property
    def succeeded(self) -> bool:
        return self.code == 0

    @property
    def is_uncertain(self) -> bool:
        return self.code is None or (self.code != 0 and UNKNOWN_OUTCOME.search(self.stderr) is not None)

    @property
    def error(self) -> str:
        """The error and its hints, without the progress that preceded them."""
        start = max(self.stderr.rfind("\nerror"), 0)
        return " ".join(self.stderr[start:].split())

    def json(self) -> Any:
        return json.loads(self.stdout)


def call(host: Host, *arguments: str | Path, seconds: float) -> Result:
    """Runs the CLI on a host, and kills it after that time."""
    command: list[str | Path] = [host.binary, "--data-dir", host.data, "--output", "json", *arguments]
    try:
        done = subprocess.run(command, env=CLI_VARIABLES, capture_output=True, text=True, timeout=seconds, check=False)
    except subprocess.TimeoutExpired as expired:
        return Result(None, "", (expired.stderr or b"").decode(errors="replace"))
    return Result(done.returncode, done.stdout, done.stderr)


def query(host: Host, *arguments: str) -> Any:
    """The JSON output of a command that changes nothing, or None if it fails."""
    result = call(host, *arguments, seconds=QUERY_SECONDS)
    return result.json() if result.succeeded else None


class Cluster:
    def __init__(self, directory: Path, binary: Path, timeline: Timeline) -> None:
        self.directory = directory
        self.binary = binary
        self.timeline = timeline
        # Other threads iterate over this list, so it is replaced instead of changed.
        self.hosts: list[Host] = []

    def add_hosts(self, is_ingress_by_name: dict[str, bool]) -> None:
        """Adds hosts, of which the first founds the cluster if there is none."""
        for name, is_ingress in is_ingress_by_name.items():
            self._add_host(name, is_ingress)
        require("the cluster to form", self.is_whole)

    def _add_host(self, name: str, is_ingress: bool) -> None:
        ticket = self.must("ticket", "create").json()["ticket"] if self.hosts else None
        host = Host(name, self.directory, self.binary, is_ingress)
        try:
            host.create_node(ticket)
            require(f"the node of {host} to start", lambda: query(host, "status"))
        finally:
            self.hosts = [*self.hosts, host]

    def destroy(self, *hosts: Host) -> None:
        self.hosts = [host for host in self.hosts if host not in hosts]
        for host in hosts:
            host.retire()
            host.power_off()
        for host in hosts:
            host.destroy()

    def is_whole(self) -> bool:
        """Whether every node sees all nodes alive, and a ledger that has three voters."""
        for host in self.hosts:
            status = query(host, "status")
            if not status or sum(node["status"] == "alive" for node in status["nodes"]) != len(self.hosts):
                return False
            ledger = status["ledger"]
            if not ledger["fires"] or len(ledger["voters"]) < (3 if len(self.hosts) >= 3 else 1):
                return False
        return True

    def run(self, host: Host, *arguments: str | Path, seconds: float = COMMAND_SECONDS) -> Result:
        line = " ".join(map(str, arguments)).replace(f"{self.directory}/", "")
        self.timeline.add(f"{host}$ narun {line}")
        result = call(host, *arguments, seconds=seconds)
        outcome = "killed" if result.code is None else f"exit code {result.code}"
        summary = "" if result.succeeded else f": {result.error}"
        self.timeline.add(f"{host}: `{arguments[0]}` ends, {outcome}{summary}\n{result.stderr}{result.stdout[:2000]}")
        return result

    def must(self, *arguments: str | Path) -> Result:
        """Runs a command that prepares the test."""
        result = self.run(next(host for host in self.hosts if host.is_in_service), *arguments)
        if not result.succeeded:
            raise SetupError(f"`narun {' '.join(map(str, arguments[:2]))}` failed: {result.error}")
        return result
