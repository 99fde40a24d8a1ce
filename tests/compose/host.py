"""Turns the new namespaces of a side into a host that is the same for both sides, and reaches only `outside`."""

import os
import socket
import subprocess
import sys
from pathlib import Path

from chaos.system import SetupError, execute, require

from . import outside

ADDRESS = "192.0.2.2"
IN_OUTSIDE = ("ip", "netns", "exec", "outside")


def set_up() -> None:
    # In a new network namespace, even the loopback interface has no address.
    if os.getppid() != 1 or subprocess.check_output(["ip", "-oneline", "address"]):
        raise SetupError("a host can be set up only in new namespaces")
    os.umask(0o022)
    socket.sethostname("host")
    mount_private_directories()
    mount_cgroups()
    connect_outside()


def mount_private_directories() -> None:
    """Docker writes to /run and /etc, whatever its options are. This also hides the sockets of the real host."""
    execute("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")
    for name in ("upper", "work"):
        Path("/run/etc", name).mkdir(parents=True)
    layers = "lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work"
    execute("mount", "-t", "overlay", "-o", layers, "overlay", "/etc")
    files = {"resolv.conf": f"nameserver {outside.ADDRESS}\n", "hosts": "127.0.0.1 localhost host\n"}
    for name, content in files.items():
        Path("/etc", name).unlink(missing_ok=True)
        Path("/etc", name).write_text(content)


def mount_cgroups() -> None:
    """Shows only the side's own v2 cgroup, so that every cgroup of Docker or narun is created below it."""
    execute("umount", "--recursive", "--lazy", "/sys/fs/cgroup")
    execute("mount", "-t", "sysfs", "sysfs", "/sys")
    execute("mount", "-t", "cgroup2", "cgroup2", "/sys/fs/cgroup")
    # A cgroup that has processes cannot pass controllers to its children.
    leaf = Path("/sys/fs/cgroup/host")
    leaf.mkdir()
    for process in (1, os.getpid()):
        (leaf / "cgroup.procs").write_text(str(process))


def connect_outside() -> None:
    execute("ip", "netns", "add", "outside")
    host_commands = f"""
        link set lo up
        link add uplink type veth peer name downlink netns outside
        address add {ADDRESS}/24 dev uplink
        link set uplink up
        route add default via {outside.ADDRESS}
    """
    outside_commands = f"""
        link set lo up
        address add {outside.ADDRESS}/24 dev downlink
        address add {outside.OTHER_NAME_SERVER}/24 dev downlink
        link set downlink up
    """
    execute("ip", "-batch", "-", stdin=host_commands.strip())
    execute(*IN_OUTSIDE, "ip", "-batch", "-", stdin=outside_commands.strip())
    subprocess.Popen([*IN_OUTSIDE, sys.executable, "-B", "-m", outside.__name__])
    require("the servers outside of the host", is_outside_listening)


def is_outside_listening() -> bool:
    with socket.socket() as connection:
        return connection.connect_ex((outside.ADDRESS, outside.HTTP_PORT)) == 0
