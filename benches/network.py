"""Hosts around a router, each in its own network namespace. No route leads to any other network."""

import json

from host import output

ROUTER = "169.254.7.1"
# 200 Mbit/s in each direction. The queue is that of a switch with a megabyte for each port.
LIMIT = ["tbf", "rate", "200mbit", "burst", "256kb", "latency", "30ms"]


def address(host: int) -> str:
    return f"10.77.0.{host + 1}"


def on(host: int | None) -> list[str]:
    """The prefix that runs a command on a host, or on the router."""
    return ["nsenter", f"--net=/run/netns/{'router' if host is None else f'h{host}'}", "--"]


def create(hosts: int, is_limited: bool = False) -> None:
    output("ip", "netns", "add", "router")
    output(*on(None), "sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward")
    for host in range(hosts):
        name = f"h{host}"
        output("ip", "netns", "add", name)
        router = f"""link add {name} type veth peer name eth0 netns {name}
            addr add {ROUTER} peer {address(host)} dev {name}
            link set {name} up"""
        output("ip", "-n", "router", "-batch", "-", text=router + "\n")
        inside = f"""link set lo up
            addr add {address(host)} peer {ROUTER} dev eth0
            link set eth0 up
            route add default via {ROUTER} src {address(host)}"""
        output("ip", "-n", name, "-batch", "-", text=inside + "\n")
        if is_limited:
            output("tc", "-n", name, "qdisc", "add", "dev", "eth0", "root", *LIMIT)
            output("tc", "-n", "router", "qdisc", "add", "dev", name, "root", *LIMIT)


def sent(host: int) -> int:
    """All bytes that have left a host, including headers."""
    (link,) = json.loads(output("ip", "-n", f"h{host}", "-s", "-j", "link", "show", "eth0"))
    return int(link["stats64"]["tx"]["bytes"])


def cut_off(host: int) -> None:
    """Drops all packets from and to a host, so that no connection is reset."""
    rules = "".join(f"ip {end} {address(host)} drop\n" for end in ("saddr", "daddr"))
    table = f"table inet faults {{\nchain forward {{\ntype filter hook forward priority 0;\n{rules}}}\n}}\n"
    output(*on(None), "nft", "-f", "-", text=table)


def reconnect() -> None:
    """Ends `cut_off`."""
    output(*on(None), "nft", "delete table inet faults")
