"""A power cut in a cluster of 250 nodes: all of them are killed, and then started again."""

import asyncio
import random
import time
from pathlib import Path

from gossip.cluster import wait_until
from gossip.narun import Narun
from results import NARUN, record, size

NODES = size(250, 7)
# Until the connections that only the joins needed are closed.
SETTLE_S = size(60, 1)


async def has_leader(cluster: Narun) -> bool:
    statuses = [(await node.request("GET", "/v1/status"))[1] for node in cluster.nodes]
    leaders = {(status.get("ledger") or {}).get("leader") for status in statuses}
    return len(leaders - {None}) == 1


async def measure() -> None:
    async with Narun(NARUN, Path("narun").resolve(), NODES, random.Random(0)) as cluster:
        await asyncio.sleep(SETTLE_S)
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
