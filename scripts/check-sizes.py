#!/usr/bin/env python3
"""Checks a narun binary against budgets that do not depend on load: its size, and the memory and traffic of idle nodes.

Run it as root in its own network namespace, with CI's build: `unshare --net scripts/check-sizes.py target/debug/narun`.
A change that raises a budget must say why. docs/reference/benchmarks.md has the figures of the release build.
"""

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "benches"))

from host import memory, payload_bytes  # noqa: E402
from nodes import Cluster  # noqa: E402

# Stripped. The test build leaves most crates unoptimized, so a release build is much smaller.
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


def idle(narun: Path, folder: Path) -> tuple[float, float, float]:
    """The anonymous memory of a node and of a keeper in MiB, and the bytes that a node sends per second."""
    with Cluster(narun, folder, NODES) as cluster:
        time.sleep(SETTLE_S)
        sent, began = payload_bytes(), time.monotonic()
        time.sleep(SPAN_S)
        rate = (payload_bytes() - sent) / (time.monotonic() - began) / NODES
        node = statistics.median(memory([node.process.pid], "Pss_Anon") for node in cluster.nodes)
        keeper = statistics.median(memory([node.keeper()], "Pss_Anon") for node in cluster.nodes)
        return node / 2**20, keeper / 2**20, rate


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
