"""Idle cost, the spread of a change and failure detection among 100 nodes, beside Serf.

The two clusters run one after the other, and are queried in the same way and at the same pace.
"""

import asyncio
import random
import statistics
import time
from pathlib import Path

from gossip.cluster import WAIT_MAX_S, Cluster, Node
from gossip.narun import Narun
from gossip.serf import Serf
from host import cpu_percent, memory, payload_bytes
from results import NARUN, percentile, record, record_package, run_parts, size

NODES = size(100, 7)
# A cluster that has just formed still exchanges state. narun also closes the connections that only the joins needed.
SETTLE_S = {"narun": size(130, 1), "Serf": size(15, 1)}
IDLE_S = size(30, 1)
CHANGES = size(30, 2)
KILLS = size(3, 1)
# The pause between two changes is random, so that the changes are not in step with any timer.
PAUSE_S = (0.2, 0.4)
# How often each node is asked about a failed member, and so the error of a detection time. The nodes take turns.
POLL_S = 0.1
# Both programs get the same sequence of origins and victims.
SEED = 3


def idle(cluster: Cluster, who: str) -> None:
    pids = [node.process.pid for node in cluster.nodes]
    keepers = [pid for node in cluster.nodes for pid in node.others()]
    before = payload_bytes()
    record("gossip.cpu", cpu_percent(pids + keepers, IDLE_S) / NODES, "%", who)
    record("gossip.bytes", (payload_bytes() - before) / IDLE_S / NODES, "B/s", who)
    record("gossip.memory", memory(pids) / NODES, "B", who)
    record("gossip.anonymous", memory(pids, "Anonymous") / NODES, "B", who)
    if keepers:
        record("gossip.keeper", memory(keepers) / len(keepers), "B", who)


async def changes(cluster: Cluster, who: str) -> None:
    await cluster.change(cluster.nodes[0], 0)
    rounds = []
    for number in range(1, CHANGES + 1):
        await asyncio.sleep(cluster.random.uniform(*PAUSE_S))
        rounds.append(await cluster.change(cluster.random.choice(cluster.nodes), number))
    for percent in (50, 99):
        record(f"gossip.change_p{percent}", percentile((one for each in rounds for one in each), percent), "s", who)


async def detection(cluster: Cluster, victim: Node, began: float) -> float:
    """The time until every other node reports the victim as dead."""

    async def detects(turn: int, node: Node) -> None:
        await asyncio.sleep(turn / NODES * POLL_S)
        while await node.state_of(victim.name) != "dead":
            await asyncio.sleep(POLL_S)

    others = [node for node in cluster.nodes if node is not victim]
    await asyncio.wait_for(asyncio.gather(*(detects(turn, node) for turn, node in enumerate(others))), WAIT_MAX_S)
    return time.monotonic() - began


async def failures(cluster: Cluster, who: str) -> None:
    seconds = []
    for _ in range(KILLS):
        victim, began = cluster.pick(), time.monotonic()
        victim.kill()
        seconds.append(await detection(cluster, victim, began))
        cluster.restart(victim)
        await cluster.agree()
    record("gossip.killed", statistics.median(seconds), "s", who)
    victim, began = cluster.pick(), time.monotonic()
    victim.stall()
    record("gossip.stopped", await detection(cluster, victim, began), "s", who)


async def measure(kind: type[Cluster], binary: Path, who: str) -> None:
    async with kind(binary, Path(who).resolve(), NODES, random.Random(SEED)) as cluster:
        await asyncio.sleep(SETTLE_S[who])
        idle(cluster, who)
        await changes(cluster, who)
        await failures(cluster, who)


if __name__ == "__main__":
    record_package("Serf", "serf")
    run_parts(
        lambda: asyncio.run(measure(Narun, NARUN, "narun")), lambda: asyncio.run(measure(Serf, Path("serf"), "Serf"))
    )
