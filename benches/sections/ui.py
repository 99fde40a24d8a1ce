"""The web UI in Chromium. page/page.mjs drives the browser."""

import json
import os

from host import output
from nodes import Cluster
from results import BENCHES, NARUN, STAMP, percentile, record, run_parts, size
from stamps import Stamps

SERVICES = 20
STARTS, LINES = size(10, 1), size(100, 5)
# Prints the time twenty times a second.
CLOCK = ["-u", "-c", "import time\nwhile True: print(time.time()); time.sleep(0.05)"]


def measure() -> None:
    stamps, cluster = Stamps("stamps"), Cluster(NARUN, "nodes", 3)
    cluster.first.options["--http"] = "127.0.0.1:0"
    with cluster:
        node = cluster.first
        node.deploy_many([{"name": f"s{n}", "args": stamps.args("s", stay=True)} for n in range(SERVICES)], STAMP)
        node.deploy(
            {"name": "clock", "command": "/usr/bin/python3", "args": CLOCK, "nodes": [{"name": "n2"}]}, "--wait"
        )
        nodes = [{"name": node.name, "data": str(node.data), "url": node.cli("ui", "--no-open").split("#")[0]}]
        more = {"starts": STARTS, "lines": LINES}
        os.environ["NARUN_TEST_CLUSTER"] = json.dumps({"narun": str(NARUN), "nodes": nodes, "more": more})
        for key, milliseconds in map(json.loads, output("node", BENCHES / "page/page.mjs").splitlines()):
            record(f"ui.{key}", percentile(milliseconds, 50) / 1000, "s")


if __name__ == "__main__":
    run_parts(measure)
