"""A host: a network namespace, a cgroup and a disk, with one narun node."""

import contextlib
import os
import signal
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

from .isolation import CGROUP_VARIABLE, in_cgroups, kill_cgroup, remove_cgroup
from .network import Link
from .system import execute, require

DISK_SIZE = "3g"
CLUSTER_PORT = 7470
TUNNEL_PORT = 7472
INGRESS_PORT = 80
NODE_VARIABLES = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "NO_COLOR": "1"}


class Host:
    def __init__(self, name: str, parent: Path, binary: Path, is_ingress: bool) -> None:
        self.name = name
        self.binary = binary
        self.is_ingress = is_ingress
        self.log = parent / f"{name}.log"
        self.link = Link(parent)
        self.disk = parent / self.link.device
        self.disk.mkdir()
        execute("mount", "-t", "tmpfs", "-o", f"size={DISK_SIZE},mode=755", "disk", self.disk)
        self.data = self.disk / "narun"
        self.cgroup = Path(os.environ[CGROUP_VARIABLE]) / self.link.device
        self.cgroup.mkdir()
        self._node: subprocess.Popen[bytes] | None = None
        self.starts = 0
        self._outages = 0
        self._lock = threading.Lock()

    def __str__(self) -> str:
        return self.name

    def create_node(self, ticket: str | None) -> None:
        """Starts a new cluster, or joins one."""
        options = ["--name", self.name, "--listen", f"{self.link.address}:{CLUSTER_PORT}", "--http", "off"]
        if self.is_ingress:
            options += ["--ingress", "--ingress-https", "off"]
        self._launch(["join", ticket, *options] if ticket else ["start", *options])

    def _launch(self, arguments: list[str]) -> None:
        command = [*self.link.enter(), str(self.binary), *arguments, "--data-dir", str(self.data)]
        # cgroup v2 admits no process to a cgroup whose children have controllers, as after an earlier start.
        leaf = self.cgroup / "narun.node"
        command = in_cgroups([leaf if leaf.exists() else self.cgroup], command)
        self.starts += 1
        with self.log.open("a") as log:
            self._node = subprocess.Popen(command, env=NODE_VARIABLES, stdout=subprocess.DEVNULL, stderr=log)

    @property
    def is_in_service(self) -> bool:
        """Whether the test expects the node to be running."""
        return self._outages == 0

    @property
    def exit_code(self) -> int | None:
        return self._node.poll() if self._node else None

    @contextlib.contextmanager
    def outage(self) -> Iterator[None]:
        """A period in which the caller stops the node. The node starts again when the last such period ends."""
        with self._lock:
            self._outages += 1
        try:
            yield
        finally:
            with self._lock:
                if self._outages == 1:
                    require(f"the node of {self} to exit", lambda: self.exit_code is not None)
                    self._launch(["start"])
                self._outages -= 1

    def retire(self) -> None:
        """Begins an outage that never ends."""
        with self._lock:
            self._outages += 1

    def find(self, role: str) -> list[int]:
        """The process IDs of the `node`, or of a narun subcommand such as `keeper` or `proxy`."""
        if role == "node":
            return [self._node.pid] if self._node and self.exit_code is None else []
        found = []
        for directory, _, _ in os.walk(self.cgroup):
            with contextlib.suppress(OSError):
                for pid in Path(directory, "cgroup.procs").read_text().split():
                    if Path(f"/proc/{pid}/cmdline").read_text().split("\0")[1:2] == [role]:
                        found.append(int(pid))
        return found

    def send(self, role: str, number: signal.Signals) -> None:
        for pid in self.find(role):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def power_off(self) -> None:
        kill_cgroup(self.cgroup)

    def set_frozen(self, is_frozen: bool) -> None:
        (self.cgroup / "cgroup.freeze").write_text(str(int(is_frozen)))

    def resize_disk(self, size: str) -> None:
        execute("mount", "-o", f"remount,size={size}", self.disk)

    def destroy(self) -> None:
        self.retire()
        self.power_off()
        if self._node:
            self._node.wait()
        self.link.remove()
        execute("umount", "--lazy", self.disk)
        remove_cgroup(self.cgroup)
