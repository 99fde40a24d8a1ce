"""Confines each side to its own namespaces, cgroup and directory, and removes them afterwards.

The kernel removes the processes, mounts, networks and firewall rules of a side when its PID namespace ends, however
that happens.
"""

import contextlib
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from chaos.isolation import NAMESPACES, current_cgroups, in_cgroups, kill_cgroup, new_cgroup


@dataclass(frozen=True)
class Isolated:
    process: subprocess.Popen[bytes]
    directory: Path


@contextlib.contextmanager
def isolated(command: list[str]) -> Iterator[Isolated]:
    """Starts a command, with the path of a new directory as its last argument."""
    with contextlib.ExitStack() as cleanup:
        directory = Path(tempfile.mkdtemp(prefix="narun-compose-"))
        cleanup.callback(shutil.rmtree, directory)
        directory.chmod(0o755)
        cgroup = cleanup.enter_context(new_cgroup(current_cgroups()[0] / directory.name))
        unshare = ["setpriv", "--pdeathsig", "KILL", "unshare", "--uts", "--cgroup", *NAMESPACES]
        # The shell is process 1 and reaps the orphans, such as containerd's shims.
        init = ["sh", "-c", '"$@"; exit', "init"]
        process = subprocess.Popen(
            in_cgroups([cgroup], [*unshare, *init, *command, str(directory)]),
            stdin=subprocess.DEVNULL,
            start_new_session=True,
        )
        cleanup.callback(kill_cgroup, cgroup)
        cleanup.callback(process.wait)
        cleanup.callback(process.kill)
        yield Isolated(process, directory)
