"""The start delay of schedules on three nodes, and the delay after the leader of the ledger is killed."""

import math
import time

from host import Failed, until
from nodes import Cluster
from results import NARUN, STAMP, percentile, record, run_parts, size
from stamps import Stamps

from sections.schedules import sandboxed

# Enough schedules that each node fires some of them.
SCHEDULES = 12
ROUNDS = size(3, 1)
# Leases keep moving for a while after a node has joined or returned.
SETTLE_S = size(10, 4)


def holders(stamps: Stamps) -> dict[str, str]:
    """The node that has fired each schedule in the last two seconds."""
    return {stamp.name: stamp.node for stamp in stamps.read() if stamp.at > time.time() - 2}


def kill_leader(cluster: Cluster, stamps: Stamps) -> float:
    """Kills the leader half a second before a slot. Returns the worst delay of any schedule in that slot or later."""
    leader = until("the ledger has a leader", cluster.leader)
    until("the leader fires a schedule", lambda: leader.name in holders(stamps).values())
    time.sleep(1.5 - time.time() % 1)
    slot = math.ceil(time.time())
    leader.kill()
    until("all schedules have run", lambda: len({it.name for it in stamps.read() if it.slot == slot}) == SCHEDULES)
    delay = max(stamp.at - stamp.slot for stamp in stamps.read() if stamp.slot >= slot)
    leader.launch("start")
    until("all nodes see one another", cluster.is_whole, every=0.1)
    return delay


def measure() -> None:
    stamps, delays = Stamps("stamps"), []
    with Cluster(NARUN, "nodes", 3) as cluster:
        cluster.first.deploy_many([sandboxed(f"s{n}", "* * * * * *", stamps) for n in range(SCHEDULES)], STAMP)
        for number in range(ROUNDS):
            until("all schedules fire", lambda: len(holders(stamps)) == SCHEDULES)
            began = time.time()
            time.sleep(SETTLE_S)
            if number == 0:
                idle = [stamp.at - stamp.slot for stamp in stamps.read() if stamp.slot > began + SETTLE_S / 2]
                record("failover.idle", percentile(idle, 50), "s")
            delays.append(kill_leader(cluster, stamps))
    if len({(stamp.name, stamp.slot) for stamp in stamps.read()}) != len(stamps.read()):
        raise Failed("a slot has run twice")
    record("failover.leader", max(delays), "s")


if __name__ == "__main__":
    run_parts(measure)
