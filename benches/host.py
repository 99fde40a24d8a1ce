"""Processes, cgroups and counters of the local host."""

import os
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Self, TypeVar

# The longest wait for a condition. It is many times the expected duration, even for an unoptimized build.
WAIT_MAX_S = 90
# The processes of a killed PID namespace leave their cgroups within this time.
EXIT_MAX_S = 20
# The headers of IPv4 and UDP, and of IPv4 and TCP with timestamps.
UDP_HEADERS, TCP_HEADERS = 20 + 8, 20 + 32

T = TypeVar("T")
Word = str | Path


class Failed(Exception):
    """A measurement cannot be taken, or its result would be invalid."""


def until(what: str, condition: Callable[[], T | None], every: float = 0.02) -> T:
    """Polls until `condition` returns a true value, and returns the value."""
    deadline = time.monotonic() + WAIT_MAX_S
    while not (found := condition()):
        if time.monotonic() > deadline:
            raise Failed(f"timed out after {WAIT_MAX_S} s waiting until {what}")
        time.sleep(every)
    return found


def output(*command: Word, text: str = "") -> str:
    """Runs a command with `text` as its input, and returns its output."""
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Failed(f"`{shlex.join(map(str, command))}` exited with {done.returncode}: {done.stderr[-2000:]}")
    return done.stdout


@contextmanager
def background(*command: Word) -> Iterator["subprocess.Popen[bytes]"]:
    """Runs a command, and kills it at the end of `with`. The end of its output is printed if the body fails."""
    log = Path("background.log")
    with open(log, "ab") as file:
        process = subprocess.Popen(command, stdout=file, stderr=file)
    try:
        yield process
    except Exception:
        print(log.read_text(errors="replace")[-1000:], file=sys.stderr)
        raise
    finally:
        for pid in family(process.pid) if process.poll() is None else []:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        process.wait()


def family(pid: int) -> list[int]:
    """A process and its descendants."""
    children: list[str] = []
    with suppress(OSError):
        for file in Path(f"/proc/{pid}/task").glob("*/children"):
            with suppress(OSError):
                children += file.read_text().split()
    return [pid, *(found for child in children for found in family(int(child)))]


def arguments(pid: int) -> list[str]:
    """The command line of a process, or nothing if the process has exited."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1]
    except OSError:
        return []


def cpu_seconds(pids: Iterable[int]) -> float:
    """The CPU time of processes, including their exited threads. /proc would round it to 10 ms."""
    # The clock ID that clock_getcpuclockid(3) returns.
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def cpu_percent(pids: Sequence[int], seconds: float) -> float:
    """The share of one core that the processes use together during the next seconds."""
    before, began = cpu_seconds(pids), time.monotonic()
    time.sleep(seconds)
    return 100 * (cpu_seconds(pids) - before) / (time.monotonic() - began)


def memory(pids: Iterable[int], field: str = "Rss") -> int:
    """The sum of a field of smaps_rollup, in bytes."""
    text = "".join(Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in pids)
    return 1024 * sum(map(int, re.findall(rf"^{field}:\s+(\d+) kB", text, re.MULTILINE)))


def payload_bytes() -> int:
    """The bytes that UDP and TCP have delivered in this network namespace, without their headers."""
    counters: dict[str, int] = {}
    for file in ("/proc/net/snmp", "/proc/net/netstat"):
        lines = [line.split() for line in Path(file).read_text().splitlines()]
        for (group, *names), (_, *values) in zip(lines[::2], lines[1::2], strict=True):
            counters |= {group + name: int(value) for name, value in zip(names, values, strict=True)}
    datagrams = sum(counters[f"Udp:{name}"] for name in ("InDatagrams", "NoPorts", "InErrors"))
    return counters["IpExt:InOctets"] - UDP_HEADERS * datagrams - TCP_HEADERS * counters["Tcp:InSegs"]


def listens(pid: int, port: int) -> bool:
    """Whether a TCP port is open in the network namespace of a process."""
    return f":{port:04X} 00000000:0000 0A" in Path(f"/proc/{pid}/net/tcp").read_text()


class Cgroups:
    """A new cgroup below this process's own, in every hierarchy. The end of `with` removes it and its descendants.

    Killed nodes and Nomad leave cgroups behind, and Nomad creates its cgroups at the root of a hierarchy. A section
    therefore sees only these cgroups, as roots.
    """

    def __init__(self, name: str) -> None:
        own = [line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines()]
        self.by_mount: dict[str, Path] = {}
        for _, mount, kind, options, *_ in map(str.split, Path("/proc/self/mounts").read_text().splitlines()):
            for controllers, path in own:
                is_v1 = kind == "cgroup" and controllers.split(",")[0] in options.split(",")
                if is_v1 or (kind == "cgroup2" and not controllers):
                    self.by_mount[mount] = Path(mount + path, name)

    def __enter__(self) -> Self:
        for group in self.by_mount.values():
            group.mkdir()
            # A new cpuset of v1 has no CPUs and no memory nodes.
            for name in ("cpuset.cpus", "cpuset.mems") if (group / "cpuset.mem_exclusive").exists() else ():
                (group / name).write_text((group.parent / name).read_text())
        return self

    def enter(self) -> None:
        for group in self.by_mount.values():
            (group / "cgroup.procs").write_text("0")

    def mounts(self) -> str:
        """A shell command that mounts each cgroup over its hierarchy."""
        commands = (shlex.join(["mount", "--bind", str(group), mount]) for mount, group in self.by_mount.items())
        return " && ".join(["true", *commands])

    def __exit__(self, *_: object) -> None:
        deadline = time.monotonic() + EXIT_MAX_S
        while left := [group for group in self.by_mount.values() if group.exists()]:
            if time.monotonic() > deadline:
                print(f"cannot remove the cgroups {', '.join(map(str, left))}", file=sys.stderr)
                return
            for group in left:
                for path, _folders, _files in os.walk(group, topdown=False):
                    with suppress(OSError):
                        os.rmdir(path)
            time.sleep(0.05)
