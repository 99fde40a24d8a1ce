"""Confines a run to its own namespaces, cgroups and directory, and removes them afterwards.

The outer process only supervises. The kernel removes the processes, mounts and networks of the inner process when its
PID namespace ends, however that happens.
"""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from .system import SetupError, wait_until

# Set for the inner process: the run's directory, and its cgroup in the v2 hierarchy.
DIRECTORY_VARIABLE = "NARUN_CHAOS_DIRECTORY"
CGROUP_VARIABLE = "NARUN_CHAOS_CGROUP"
# The v1 hierarchies in which narun creates cgroups for an instance without resource limits.
V1_CONTROLLERS = ("pids", "freezer")
NAMESPACES = ("--net", "--mount", "--ipc", "--pid", "--fork", "--mount-proc", "--kill-child")
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def is_inner() -> bool:
    return DIRECTORY_VARIABLE in os.environ


def supervise() -> int:
    """Runs this program again in isolation, and returns its exit code."""
    received: list[int] = []
    for number in STOP_SIGNALS:
        signal.signal(number, lambda number, _: received.append(number))
    with contextlib.ExitStack() as cleanup:
        directory = Path(tempfile.mkdtemp(prefix="narun-chaos-"))
        cleanup.callback(shutil.rmtree, directory)
        directory.chmod(0o755)
        cgroups = [cleanup.enter_context(new_cgroup(parent / directory.name)) for parent in current_cgroups()]
        # The shell is process 1 and reaps the orphans, such as keepers whose node was killed.
        command = [
            "setpriv",
            "--pdeathsig",
            "KILL",
            "unshare",
            *NAMESPACES,
            "sh",
            "-c",
            '"$@"; exit',
            "init",
            *sys.orig_argv,
        ]
        variables = {**os.environ, DIRECTORY_VARIABLE: str(directory), CGROUP_VARIABLE: str(cgroups[0])}
        inner = subprocess.Popen(
            in_cgroups(cgroups, command), env=variables, stdin=subprocess.DEVNULL, start_new_session=True
        )
        wait_until(lambda: received or inner.poll() is not None, float("inf"))
        kill_cgroup(cgroups[0])
        code = inner.wait()
    return 128 + received[0] if received else code


def current_cgroups() -> list[Path]:
    """The directories of this process's cgroups, with that of the v2 hierarchy first."""
    memberships = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    found: dict[str, Path] = {}
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _, mount_point, kind, options, *_ = line.split()
        if kind == "cgroup2":
            found[""] = Path(mount_point + memberships[""])
        for controller in V1_CONTROLLERS:
            if kind == "cgroup" and controller in options.split(","):
                found[controller] = Path(mount_point + memberships[controller])
    if "" not in found:
        raise SetupError("no cgroup v2 hierarchy is mounted")
    return [found[controller] for controller in sorted(found)]


@contextlib.contextmanager
def new_cgroup(path: Path) -> Iterator[Path]:
    path.mkdir()
    try:
        yield path
    finally:
        if not wait_until(lambda: remove_cgroup(path), 30):
            print(f"chaos: cannot remove the cgroup `{path}`", file=sys.stderr)


def in_cgroups(cgroups: list[Path], command: list[str]) -> list[str]:
    """Wraps a command so that it starts in these cgroups."""
    script = 'while [ "$1" != -- ]; do echo 0 >"$1/cgroup.procs" || exit; shift; done; shift; exec "$@"'
    return ["sh", "-c", script, "enter", *map(str, cgroups), "--", *command]


def kill_cgroup(path: Path) -> None:
    """Kills all processes in and below a v2 cgroup, and waits until they have exited."""
    (path / "cgroup.kill").write_text("1")
    wait_until(lambda: "populated 0" in (path / "cgroup.events").read_text(), 30)


def remove_cgroup(path: Path) -> bool:
    for directory, _, _ in os.walk(path, topdown=False):
        with contextlib.suppress(OSError):
            os.rmdir(directory)
    return not path.exists()
