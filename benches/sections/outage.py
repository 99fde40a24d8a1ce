"""The log lines that are lost while the OTLP receiver is down."""

import time

from host import until
from nodes import Cluster
from results import NARUN, record, run_parts, size

from sections.logs import RATE, RECEIVED, receiving, start_export, start_writer

OUTAGE_S = size(60, 2)


def measure() -> None:
    with Cluster(NARUN, "nodes", 3) as cluster:
        start_writer(cluster)
        with receiving():
            start_export(cluster)
        # Two more seconds cover the lines that were on their way when the receiver stopped.
        wanted = RECEIVED[-1] + RATE * (OUTAGE_S + 2)
        time.sleep(OUTAGE_S)
        with receiving():
            until("the export has caught up", lambda: RECEIVED[-1] >= wanted, every=0.1)
    record("outage.lost", max(RECEIVED) - min(RECEIVED) + 1 - len(set(RECEIVED)), "")


if __name__ == "__main__":
    run_parts(measure)
