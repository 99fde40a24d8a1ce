"""A power cut in a cluster of 250 nodes: all of them are killed, and then started again."""

import asyncio
import os
import random
import time
from pathlib import Path

from gossip.cluster import wait_until
from gossip.narun import Narun
from host import cpu_percent
from results import NARUN, record, size

NODES = size(250, 7)
# Until the connections that only the joins needed are closed.
SETTLE_S = size(60, 1)
# A node that rests uses less than this share of one core, in percent.
RESTING_PERCENT_MAX = 0.6
# From this load on, a core is busy.
BUSY_PERCENT = 80


class Paced(Narun):
    """Every join costs every member some work. They share a few cores, and finish that work before the next wave."""

    async def join_wave(self, count: int) -> None:
        await super().join_wave(count)
        await wait_until(f"{len(self.nodes)} nodes rest", self.rests)

    async def rests(self) -> bool:
        limit = min(50 + RESTING_PERCENT_MAX * len(self.nodes), BUSY_PERCENT * (os.cpu_count() or 1))
        return cpu_percent([node.process.pid for node in self.nodes], 1) < limit


async def has_leader(cluster: Narun) -> bool:
    statuses = [(await node.request("GET", "/v1/status"))[1] for node in cluster.nodes]
    leaders = {(status.get("ledger") or {}).get("leader") for status in statuses}
    return len(leaders - {None}) == 1


async def measure() -> None:
    # The nodes would starve this process, which has to kill and start them at once. They do not inherit the priority.
    os.sched_setscheduler(0, os.SCHED_OTHER | os.SCHED_RESET_ON_FORK, os.sched_param(0))
    os.nice(-20)
    async with Paced(NARUN, Path("narun").resolve(), NODES, random.Random(0)) as cluster:
        await asyncio.sleep(SETTLE_S)
        for node in cluster.nodes:
            node.stall()
        for node in cluster.nodes:
            node.kill()
        began = time.monotonic()
        for node in cluster.nodes:
            cluster.restart(node)
        for node in cluster.nodes:
            await wait_until(f"{node.name} answers", node.answers)
        await cluster.agree()
        await wait_until("the ledger has a leader", lambda: has_leader(cluster))
        record("restart.whole", time.monotonic() - began, "s")
        record("restart.change", max(await cluster.change(cluster.pick(), 0)), "s")


if __name__ == "__main__":
    asyncio.run(measure())
