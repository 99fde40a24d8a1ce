#!/usr/bin/env python3
"""Holds a narun binary against budgets that do not depend on how busy the machine is: its size, and the memory and traffic of idle nodes.

Run it as root in a network of its own, with a program that is built like CI's: `unshare --net scripts/check-sizes.py target/suite/narun`. A
change may raise a budget, and says why. Figures of the release build stand in docs/reference/benchmarks.md.
"""

import argparse
import re
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "benches"))

import measure  # noqa: E402

# Stripped. The `suite` profile leaves most crates unoptimized, so a release build is much smaller.
BINARY_MB_MAX = 148.0
# Anonymous memory: code is read from the file, and shared by all nodes of a host.
NODE_MIB_MAX = 10.2
KEEPER_MIB_MAX = 7.3
# Payload that a node sends; most of it are keep-alives to each of the others.
SENT_MAX = 1200.0

NODES = 10
# A cluster that has just formed still exchanges state.
SETTLE_S = 15
SPAN_S = 20

# What the kernel counts besides payload: the headers of IPv4, and of TCP with timestamps.
HEADERS = 20 + 32


def anonymous_mib(pid: int) -> float:
    """Memory that belongs to the process alone, and to no file."""
    found = re.search(r"^Pss_Anon:\s+(\d+) kB", Path(f"/proc/{pid}/smaps_rollup").read_text(), re.MULTILINE)
    assert found, "the kernel says nothing of anonymous memory"
    return int(found[1]) / 1024


def counter(protocol: str, name: str) -> int:
    """One of the kernel's counters for this network namespace."""
    names, values = (line.split() for line in Path("/proc/net/snmp").read_text().splitlines() if line.startswith(f"{protocol}:"))
    return int(values[names.index(name)])


def bytes_sent() -> int:
    """Payload that was sent within this network namespace."""
    lines = [line.split() for line in Path("/proc/net/netstat").read_text().splitlines() if line.startswith("IpExt:")]
    octets = int(lines[1][lines[0].index("OutOctets")])
    return octets - HEADERS * counter("Ip", "OutRequests")


def idle(narun: Path, folder: Path) -> tuple[float, float, float]:
    """Memory of a node and of a keeper, and bytes that a node sends in a second."""
    with measure.Cluster(narun, folder, NODES) as nodes:
        time.sleep(SETTLE_S)
        sent, began = bytes_sent(), time.monotonic()
        time.sleep(SPAN_S)
        rate = (bytes_sent() - sent) / (time.monotonic() - began) / NODES
        keepers = [keeper for node in nodes if (keeper := node.keeper())]
        node_mib = statistics.median(anonymous_mib(node.process.pid) for node in nodes)
        return node_mib, statistics.median(map(anonymous_mib, keepers)), rate


def stripped_mb(narun: Path, folder: Path) -> float:
    """The size of the program without what only a debugger reads."""
    copy = folder / "stripped"
    subprocess.run(["strip", "-o", copy, narun], check=True)
    return copy.stat().st_size / 1e6


def main() -> int:
    """Prints each figure beside its budget; 1 if one is over."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("narun", type=Path, help="the program")
    narun: Path = parser.parse_args().narun.resolve(strict=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with tempfile.TemporaryDirectory(prefix="narun-sizes-") as name:
        folder = Path(name)
        size = stripped_mb(narun, folder)
        node, keeper, rate = idle(narun, folder / "idle")
    figures = [
        ("program, stripped", size, BINARY_MB_MAX, "MB"),
        ("idle node, one of ten: anonymous memory", node, NODE_MIB_MAX, "MiB"),
        ("its keeper", keeper, KEEPER_MIB_MAX, "MiB"),
        ("idle node: payload sent", rate, SENT_MAX, "B/s"),
    ]
    for what, found, most, unit in figures:
        print(f"{'ok  ' if found <= most else 'OVER'} {what}: {found:.1f} {unit} of {most:.1f}")
    return int(any(found > most for _, found, most, _ in figures))


if __name__ == "__main__":
    sys.exit(main())
