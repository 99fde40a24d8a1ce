"""The rate of short jobs beside task-spooler, the time to a job's first output, and the cost of workflow steps."""

import itertools
import json
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import datetime
from typing import Any

from host import Failed, until
from nodes import Api, Cluster, Node, Spec
from results import NARUN, percentile, record, record_package, run_parts, size

NODES = size(8, 2)
JOBS = size(10_000, 64)
# The rate of task-spooler does not depend on the number of jobs.
SPOOLER_JOBS, SPOOLER_SLOTS = size(3_000, 20), 8
# These jobs exit at once, so a node needs more slots than cores to stay busy.
SLOTS = 16
# One entry of the ledger takes all submissions that are waiting.
SUBMITTERS = 64
SAMPLES = size(100, 5)
WIDE_STEPS = size(1_000, 10)

JOB = {"name": "job", "tag": "v1", "runMode": "job", "command": "/bin/true"}
SANDBOX = {"mode": "landlock", "landlock": {"shared": True}}


def submit(node: Node, count: int, spec: Spec) -> None:
    """Submits a job `count` times. It sends prepared bytes, because the client shares the cores with the nodes."""
    body = json.dumps({"spec": json.dumps(spec)})
    head = f"POST /v1/jobs HTTP/1.1\r\nhost: n\r\ncontent-type: application/json\r\ncontent-length: {len(body)}\r\n\r\n"
    request, numbers = (head + body).encode(), itertools.count()

    def client(_: int) -> None:
        with closing(Api(node.data)) as api:
            api.connect()
            while next(numbers) < count:
                api.sock.sendall(request)
                response = b""
                while not response.endswith(b"}") and (more := api.sock.recv(65536)):
                    response += more
                if not response.startswith(b"HTTP/1.1 200"):
                    raise Failed(f"a job was refused: {response!r}")

    with ThreadPoolExecutor(SUBMITTERS) as pool:
        list(pool.map(client, range(SUBMITTERS)))


def wait_for_jobs(node: Node) -> None:
    until("all jobs have finished", lambda: all(it["queued"] + it["running"] == 0 for it in node.get("/v1/queues")))


def require_success(node: Node) -> None:
    before = ""
    while page := node.get(f"/v1/jobs?limit=200{before}"):
        if failed := [job for job in page if job["state"] != "succeeded"]:
            raise Failed(f"a job has not succeeded: {failed[0]}")
        before = f"&before={page[-1]['number']}"


def rate() -> None:
    with Cluster(NARUN, "rate", NODES, slots=SLOTS) as cluster:
        submit(cluster.first, NODES, JOB | SANDBOX)
        wait_for_jobs(cluster.first)
        began = time.monotonic()
        submit(cluster.first, JOBS, JOB | SANDBOX)
        wait_for_jobs(cluster.first)
        seconds = time.monotonic() - began
        require_success(cluster.first)
        record("jobs.rate", JOBS / seconds, "/s")


def spooler() -> None:
    record_package("task-spooler", "task-spooler")
    os.environ.update(TS_SOCKET="tsp.sock", TS_MAXFINISHED="10")

    def tsp(*words: str) -> None:
        subprocess.run(["tsp", *words], check=True, stdout=subprocess.DEVNULL)

    tsp("-S", str(SPOOLER_SLOTS))
    began = time.monotonic()
    for _ in range(SPOOLER_JOBS):
        tsp("-n", "/bin/true")
    tsp("-w")
    record("jobs.rate", SPOOLER_JOBS / (time.monotonic() - began), "/s", "task-spooler")
    tsp("-K")


def first_output(node: Node) -> float:
    body = {"spec": json.dumps({**JOB, **SANDBOX, "command": "/bin/echo", "args": ["hello"]})}
    # The cluster becomes idle again.
    time.sleep(0.02)
    with closing(Api(node.data)) as api:
        began = time.monotonic()
        job = api.call("POST", "/v1/jobs", body)["job_id"]
        api.request("GET", f"/v1/jobs/{job}/events?follow=true")
        events = api.getresponse()
        while json.loads(events.readline())["kind"] != "output":
            pass
        seconds = time.monotonic() - began
        events.read()
        return seconds


def run_workflow(node: Node, name: str) -> Any:
    run = {"run_id": node.call("POST", f"/v1/workflows/{name}/run", {})["run_id"], "changed": 0, "ended_at": None}
    while not run["ended_at"]:
        run = node.get(f"/v1/workflow-runs/{run['run_id']}/wait?since={run['changed']}&timeout_ms=10000")
    if run["state"] != "succeeded":
        raise Failed(f"the workflow `{name}` has not succeeded: {run['state']}")
    return run


def latencies() -> None:
    with Cluster(NARUN, "latencies", 3, slots=SLOTS) as cluster:
        seconds = [first_output(cluster.nodes[number % 3]) for number in range(SAMPLES)]
        record("jobs.first_output", percentile(seconds, 50), "s")
        step: Spec = {"command": ["/bin/true"]}
        workflows = {"chain": [step] * SAMPLES, "wide": [step | {"matrix": {"n": list(range(WIDE_STEPS))}}]}
        for name, steps in workflows.items():
            cluster.first.call("POST", "/v1/workflows", {"spec": json.dumps({"name": name, "steps": steps})})
        ends = [datetime.fromisoformat(it["ended_at"]) for it in run_workflow(cluster.first, "chain")["steps"]]
        record("jobs.step", (ends[-1] - ends[0]).total_seconds() / (len(ends) - 1), "s")
        began = time.monotonic()
        run_workflow(cluster.first, "wide")
        record("jobs.steps_at_once", time.monotonic() - began, "s")


if __name__ == "__main__":
    run_parts(rate, spooler, latencies)
