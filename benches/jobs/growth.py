#!/usr/bin/env python3
"""Measures what one operation costs a node, at a small size and at ten times that size. Prints JSON lines.

  growth.py NARUN FOLDER [scripts] [artifacts] [secrets] [matrix]
"""

import json
import re
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent / "cron"))

from nodes import Cluster, Node

# Operations per measurement. The kernel counts CPU time in steps of 10 ms.
SAMPLE = 100
# Clients that create the objects between two measurements.
CLIENTS = 4


def narun(node: Node, *words: str, text: str = "") -> None:
    command = [node.binary, "--data-dir", node.data, *words]
    done = subprocess.run(command, input=text, text=True, capture_output=True, check=False)
    if done.returncode != 0:
        raise SystemExit(f"narun {' '.join(words)}: {done.stderr}")


def repeat(operation: Callable[[int], None], numbers: range, clients: int) -> None:
    with ThreadPoolExecutor(clients) as pool:
        list(pool.map(operation, numbers))


def cost_at(what: str, node: Node, sizes: list[int], operation: Callable[[int], None]) -> None:
    """Prints the node's CPU time for one operation, after as many earlier operations as each size says."""
    done = 0
    for size in sizes:
        repeat(operation, range(done, size), CLIENTS)
        before = node.processor_s()
        repeat(operation, range(size, size + SAMPLE), 1)
        cpu_ms = (node.processor_s() - before) * 1000 / SAMPLE
        print(json.dumps({"what": what, "kept": size, "cpu_ms": round(cpu_ms, 1)}), flush=True)
        done = size + SAMPLE


def scripts(node: Node) -> None:
    def run(number: int) -> None:
        narun(node, "job", "run", "--script", "-", text=f"#!/bin/sh\necho {number}\n")

    cost_at("job with its own script", node, [350, 3500], run)


def artifacts(node: Node) -> None:
    steps = "steps:\n  - {run: 'cat /proc/sys/kernel/random/uuid > out', artifacts: [out]}\n"
    node.ask("POST", "/v1/workflows", {"spec": f"name: build\n{steps}"})
    cost_at("run with an artifact", node, [90, 900], lambda _: narun(node, "workflow", "run", "build", "--wait"))


def secrets(node: Node) -> None:
    done = 0
    for size in [90, 900]:
        repeat(lambda number: narun(node, "secret", "set", f"s{number}", text="value"), range(done, size), CLIENTS)
        before, done = node.processor_s(), size
        narun(node, "secret", "rotate", "--all")
        cpu_ms = (node.processor_s() - before) * 1000 / size
        print(json.dumps({"what": "secret in `rotate --all`", "kept": size, "cpu_ms": round(cpu_ms, 2)}), flush=True)


def matrix(node: Node) -> None:
    """Memory with open runs of a workflow of 30 KB whose matrix has 900 combinations."""

    def report(runs: int) -> None:
        assert node.process is not None
        status = Path(f"/proc/{node.process.pid}/status").read_text()
        now, peak = (int(re.findall(rf"{key}:\s+(\d+)", status)[0]) // 1024 for key in ["VmRSS", "VmHWM"])
        print(json.dumps({"what": "open runs of a matrix", "runs": runs, "mib": now, "peak_mib": peak}), flush=True)

    values = list(range(30))
    script = "echo ${{ matrix.a }} ${{ matrix.b }}\n" + "# a line that makes the script large\n" * 800
    steps = [{"approve": "Start?"}, {"run": script, "matrix": {"a": values, "b": values}}]
    node.ask("POST", "/v1/workflows", {"spec": json.dumps({"name": "wide", "steps": steps})})
    report(0)
    for runs in range(1, 41):
        node.ask("POST", "/v1/workflows/wide/run", {})
        if runs in (4, 40):
            report(runs)


def main() -> None:
    binary, folder, *wanted = sys.argv[1:]
    parts = {part.__name__: part for part in [scripts, artifacts, secrets, matrix]}
    for name in wanted or parts:
        with Cluster(binary, Path(folder) / name, 1) as cluster:
            parts[name](cluster.nodes[0])


if __name__ == "__main__":
    main()
