"""Everything that can go wrong. A fault is a context manager, and leaving it heals the fault."""

import contextlib
import shutil
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from random import Random
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM, Signals
from tempfile import TemporaryDirectory

from .buckets import WRONG_RESPONSES
from .hosts import CLUSTER_PORT, DISK_SIZE, TUNNEL_PORT, Host
from .network import dropping
from .system import SetupError, execute, wait_until
from .world import World

SLOW_LINK_KILOBITS = 2000


@dataclass(frozen=True)
class Target:
    world: World
    host: Host
    bucket: str
    random: Random


@dataclass(frozen=True)
class Fault:
    inject: Callable[[Target], AbstractContextManager[None]]
    # The duration of a brief fault. Any other fault begins before the operations of its step and ends after them.
    seconds: float | None = None
    # Whether it must fail no request while the operator does nothing. A singleton survives no fault of its host.
    is_survivable: bool = False
    affects_bucket: bool = False
    # Whether everything still works while it lasts.
    only_delays: bool = False
    # The role of the only host on which it has an effect.
    role: str | None = None
    # Whether it cannot be healed, so that the test continues with a new cluster.
    is_permanent: bool = False


@contextmanager
def stop_node(target: Target, signal: Signals) -> Iterator[None]:
    """The node's process exits, and its instances keep running, except for a singleton."""
    host = target.host
    with host.outage():
        host.send("node", signal)
        yield
        if not wait_until(lambda: host.exit_code is not None, 30):
            host.send("node", SIGKILL)


@contextmanager
def kill(target: Target, role: str) -> Iterator[None]:
    target.host.send(role, SIGKILL)
    yield


@contextmanager
def hang(target: Target, role: str) -> Iterator[None]:
    target.host.send(role, SIGSTOP)
    yield
    target.host.send(role, SIGCONT)


@contextmanager
def power_off(target: Target) -> Iterator[None]:
    with target.host.outage():
        target.host.power_off()
        yield


@contextmanager
def stall(target: Target) -> Iterator[None]:
    target.host.set_frozen(True)
    yield
    target.host.set_frozen(False)


def cut_off(target: Target) -> AbstractContextManager[None]:
    address = target.host.link.address
    return dropping(f"ip saddr {address}", f"ip daddr {address}")


def block_port(target: Target, port: int) -> AbstractContextManager[None]:
    """The host's firewall drops the packets of this port, in both directions."""
    address = target.host.link.address
    return dropping(*(f"ip {end} {address} tcp dport {port}" for end in ("saddr", "daddr")))


def slow_link(target: Target) -> AbstractContextManager[None]:
    return target.host.link.limited(SLOW_LINK_KILOBITS)


@contextmanager
def fill_disk(target: Target) -> Iterator[None]:
    """Shrinks the disk to its content. A write between the two calls makes an attempt fail."""
    host = target.host
    for spare_pages in (0, 16, 256, 4096):
        with contextlib.suppress(SetupError):
            host.resize_disk(str(shutil.disk_usage(host.disk).used + spare_pages * 4096))
            break
    starts = host.starts
    yield
    host.resize_disk(DISK_SIZE)
    # A node must survive a full disk, but need not start on one.
    if host.starts != starts:
        with host.outage():
            host.send("node", SIGKILL)


@contextmanager
def unmount_volumes(target: Target) -> Iterator[None]:
    """The host reboots without the disk that has its volumes. The operator mounts the disk and reboots again."""
    volumes = target.host.data / "volumes"
    with power_off(target):
        volumes.mkdir(exist_ok=True)
        execute("mount", "-t", "tmpfs", "-o", f"mode={volumes.stat().st_mode & 0o777:o}", "empty", volumes)
    yield
    with power_off(target), TemporaryDirectory(dir=target.host.disk) as saved:
        # The disk would hide a volume that was restored meanwhile, so the operator copies it there.
        restored = {mark.parent.name for mark in volumes.glob("*/.*.mark")}
        for instance in restored:
            execute("cp", "--archive", volumes / instance, saved)
        execute("umount", "--lazy", volumes)
        for instance in restored:
            shutil.rmtree(volumes / instance, ignore_errors=True)
            execute("mv", f"{saved}/{instance}", volumes)


def respond_wrongly(target: Target, response: str) -> AbstractContextManager[None]:
    return target.world.gateways[target.bucket].responding(response)


@contextmanager
def lose_objects(target: Target) -> Iterator[None]:
    """The bucket loses the data of the snapshots, and possibly their labels too."""
    for kind in target.random.choice((["packs"], ["packs", "snapshots"])):
        shutil.rmtree(target.world.bucket_folder(target.bucket) / kind, ignore_errors=True)
    yield


FAULTS = {
    "kill-node": Fault(partial(stop_node, signal=SIGKILL), seconds=1, is_survivable=True),
    "kill-keeper": Fault(partial(kill, role="keeper"), seconds=0),
    "kill-proxy": Fault(partial(kill, role="proxy"), seconds=0),
    "reboot": Fault(power_off, seconds=3),
    "stall": Fault(stall, seconds=10),
    "node-away": Fault(partial(stop_node, signal=SIGTERM), seconds=20),
    "packet-loss": Fault(cut_off, seconds=2, is_survivable=True),
    "node-down": Fault(partial(stop_node, signal=SIGKILL)),
    "host-down": Fault(power_off),
    **{f"hung-{role}": Fault(partial(hang, role=role)) for role in ("node", "keeper", "proxy")},
    "partition": Fault(cut_off),
    "blocked-tunnel-port": Fault(partial(block_port, port=TUNNEL_PORT)),
    "blocked-cluster-port": Fault(partial(block_port, port=CLUSTER_PORT)),
    "slow-link": Fault(slow_link, only_delays=True),
    "full-disk": Fault(fill_disk),
    "unmounted-disk": Fault(unmount_volumes, role="database"),
    **{
        f"bucket-{response}": Fault(
            partial(respond_wrongly, response=response), is_survivable=True, affects_bucket=True
        )
        for response in WRONG_RESPONSES
    },
    "bucket-loses-objects": Fault(lose_objects, seconds=0, is_survivable=True, affects_bucket=True, is_permanent=True),
}
