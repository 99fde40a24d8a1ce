"""The test's own network namespace is the router. Each host has one link to it, and no link leads anywhere else."""

import contextlib
import itertools
from collections.abc import Iterator
from pathlib import Path

from .system import execute

# The address of the clients, the S3 gateways and the webhook receiver.
ROUTER = "10.77.255.254"

_numbers = itertools.count(1)


def start_router() -> None:
    execute("ip", "-batch", "-", stdin=f"link set lo up\naddr add {ROUTER}/32 dev lo\n")
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")


class Link:
    """A new network namespace and its link to the router."""

    def __init__(self, parent: Path) -> None:
        number = next(_numbers)
        self.device = f"link{number}"
        self.address = f"10.77.{number // 250}.{number % 250 + 1}"
        self.namespace = namespace = parent / f"{self.device}.net"
        namespace.touch()
        execute("unshare", f"--net={namespace}", "true")
        router_side = (
            f"link add {self.device} type veth peer name eth0 netns {namespace}",
            f"addr add {ROUTER} peer {self.address} dev {self.device}",
            f"link set {self.device} up",
        )
        host_side = (
            "link set lo up",
            f"addr add {self.address} peer {ROUTER} dev eth0",
            "link set eth0 up",
            f"route add default via {ROUTER} src {self.address}",
        )
        execute("ip", "-batch", "-", stdin="\n".join(router_side))
        execute(*self.enter(), "ip", "-batch", "-", stdin="\n".join(host_side))

    def enter(self) -> list[str]:
        """The prefix of a command that runs in the namespace."""
        return ["nsenter", f"--net={self.namespace}"]

    def remove(self) -> None:
        execute("ip", "link", "delete", self.device)
        execute("umount", "--lazy", self.namespace)

    @contextlib.contextmanager
    def limited(self, kilobits: int) -> Iterator[None]:
        """Limits the rate in both directions."""
        shaper = ("root", "tbf", "rate", f"{kilobits}kbit", "burst", "32kb", "latency", "100ms")
        execute("tc", "qdisc", "add", "dev", self.device, *shaper)
        execute(*self.enter(), "tc", "qdisc", "add", "dev", "eth0", *shaper)
        try:
            yield
        finally:
            execute("tc", "qdisc", "delete", "dev", self.device, "root")
            execute(*self.enter(), "tc", "qdisc", "delete", "dev", "eth0", "root")


@contextlib.contextmanager
def dropping(*matches: str) -> Iterator[None]:
    """Drops the packets between hosts that match one of these nftables expressions. Clients are not affected."""
    table = f"fault{next(_numbers)}"
    rules = "".join(f"{match} drop\n" for match in matches)
    chain = f"chain forward {{\ntype filter hook forward priority 0\n{rules}}}"
    execute("nft", "-f", "-", stdin=f"table inet {table} {{\n{chain}\n}}\n")
    try:
        yield
    finally:
        execute("nft", "delete", "table", "inet", table)
