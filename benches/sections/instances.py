"""One node: its start, and many instances beside s6."""

import os
import select
import shlex
import statistics
import time
from collections.abc import Callable
from pathlib import Path

from host import WAIT_MAX_S, Failed, arguments, background, family, memory, output, until
from nodes import Cluster, Node
from results import NARUN, STAMP, record, record_package, run_parts, size
from stamps import Stamps

INSTANCES = size(500, 10)
NODE_STARTS = size(5, 1)
# s6 and narun regard an instance as started after a second.
SETTLE_S = 2


def node_start() -> None:
    record("instances.binary", NARUN.stat().st_size, "B")
    seconds = []
    for number in range(NODE_STARTS):
        node, began = Node(NARUN, Path.cwd(), number, is_on_host=False), time.monotonic()
        node.launch("start", *node.option_words())
        seconds.append(time.monotonic() - began)
        node.stop()
    record("instances.node_start", statistics.median(seconds), "s")


def time_to_stop(pids: list[int], stop: Callable[[], object]) -> float:
    """The time from `stop` until the instances among `pids` have exited."""
    handles = [os.pidfd_open(pid) for pid in pids if arguments(pid)[-1:] == ["stay"]]
    if len(handles) != INSTANCES:
        raise Failed(f"found {len(handles)} instances, expected {INSTANCES}")
    began = time.monotonic()
    stop()
    for handle in handles:
        exits = select.poll()
        exits.register(handle, select.POLLIN)
        if not exits.poll(WAIT_MAX_S * 1000):
            raise Failed("an instance has not exited")
        os.close(handle)
    return time.monotonic() - began


def running(node: Node) -> int:
    return sum(service["running"] for service in node.get("/v1/status")["services"])


def narun() -> None:
    stamps = Stamps("narun.stamps")
    with Cluster(NARUN, "nodes", 1) as cluster:
        node = cluster.first
        # The node gets the program, and has run all of its code for a start once.
        node.deploy({"name": "first", "args": [*stamps.args("first"), "wait"]}, STAMP, "--wait")
        before, began = memory([node.process.pid, node.keeper()]), time.time()
        node.deploy({"name": "many", "replicas": INSTANCES, "args": stamps.args("many", stay=True)}, STAMP)
        record("instances.start", stamps.wait("many", INSTANCES) - began, "s")
        time.sleep(SETTLE_S)
        record("instances.memory", (memory([node.process.pid, node.keeper()]) - before) / INSTANCES, "B")

        node.process.kill()
        node.process.wait()
        began = time.time()
        node.launch("start")
        until("the node has adopted its instances", lambda: running(node) == INSTANCES + 1, every=0.005)
        seconds = time.time() - began
        if len(stamps.read()) != INSTANCES + 1:
            raise Failed("an instance was restarted")
        record("instances.adopt", seconds, "s")
        record("instances.stop", time_to_stop(node.pids(), lambda: node.cli("service", "stop", "many")), "s")


def s6() -> None:
    record_package("s6", "s6")
    stamps = Stamps("s6.stamps")
    for number in range(INSTANCES):
        script = Path(f"scan/{number}/run")
        script.parent.mkdir(parents=True)
        script.write_text(f"#!/bin/sh\nexec {shlex.join([str(STAMP), *stamps.args('many', stay=True)])}\n")
        script.chmod(0o755)
    began = time.time()
    with background("s6-svscan", "-c", str(INSTANCES + 10), "scan") as scanner:
        record("instances.start", stamps.wait("many", INSTANCES) - began, "s", "s6")
        time.sleep(SETTLE_S)
        seconds = time_to_stop(family(scanner.pid), lambda: output("s6-svscanctl", "-t", "scan"))
        record("instances.stop", seconds, "s", "s6")


if __name__ == "__main__":
    run_parts(node_start, narun, s6)
