"""The spread of a change among 1,000 simulated nodes. The simulator runs in virtual time."""

import os
import re
import subprocess

from host import Failed
from results import record, run_parts

TEST = "spread::flooded_updates_reach_a_thousand_nodes_in_time"


def measure() -> None:
    if not os.environ["NETSIM"]:
        raise Failed("NARUN is set, so NETSIM must name the simulator's test program (target/debug/deps/netsim-*)")
    # The test prints its figures before it checks their limits.
    command = [os.environ["NETSIM"], "--exact", TEST, "--nocapture"]
    printed = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False).stdout
    if not (found := re.search(r"1000 nodes: p50 (\d+) ms, p99 (\d+) ms", printed)):
        raise Failed(f"{TEST} has printed no figures:\n{printed}")
    record("simulator.p50", int(found[1]) / 1000, "s")
    record("simulator.p99", int(found[2]) / 1000, "s")


if __name__ == "__main__":
    run_parts(measure)
