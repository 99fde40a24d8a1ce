"""Deploys, jobs, memory and recovery from lost hosts, on five nodes of narun and of Nomad.

One function measures both programs. The section's network namespace has only loopback.
"""

import json
import os
import signal
import statistics
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Protocol

from host import WAIT_MAX_S, Failed, arguments, background, family, listens, memory, output, until
from nodes import Cluster
from results import NARUN, STAMP, record, record_version, run_parts, size
from stamps import Stamps, new_program

from sections.jobs import SUBMITTERS, require_success, submit, wait_for_jobs

NODES, SERVERS, LOST = 5, 3, 2
BINARY_LEN = 10_000_000
DEPLOYS = size(5, 1)
JOBS = size(100, 5)
# All jobs fit at once, so none waits for a free slot.
SLOTS = 32
TASKS = 2 * NODES
SETTLE_S = size(3, 1)
FILES_PORT = 8000
# The CPU that a task of Nomad reserves, in MHz.
TASK_CPU = 100


class Scheduler(Protocol):
    def deploy(self, name: str, program: Path, args: list[str]) -> None:
        """Runs the CLI at the first node, to start a program that no node has on the second node."""

    def spread(self, name: str, args: list[str]) -> None:
        """Starts TASKS instances of the stamp program, evenly on all nodes."""

    def run_jobs(self, args: list[str]) -> float:
        """Submits JOBS runs of the stamp program, and waits until all have succeeded. Returns the time of the start."""

    def pids(self, node: int) -> list[int]:
        """All processes of a node, including its tasks."""


class Narun:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def deploy(self, name: str, program: Path, args: list[str]) -> None:
        self.cluster.first.deploy({"name": name, "nodes": [{"name": "n2"}], "args": args}, program)

    def spread(self, name: str, args: list[str]) -> None:
        self.cluster.first.deploy({"name": name, "replicas": TASKS, "args": args}, STAMP, "--wait")

    def run_jobs(self, args: list[str]) -> float:
        began = time.time()
        spec = {"name": "job", "tag": "v1", "runMode": "job", "command": str(STAMP), "args": args}
        submit(self.cluster.first, JOBS, spec)
        wait_for_jobs(self.cluster.first)
        require_success(self.cluster.first)
        return began

    def pids(self, node: int) -> list[int]:
        return self.cluster.nodes[node].pids()


def port(node: int, kind: int = 0) -> int:
    """The kinds are HTTP, RPC and Serf."""
    return 4600 + 10 * node + kind


def agent_config(node: int) -> dict[str, object]:
    """Nomad's defaults, except that an agent contacts nothing but the other agents, and has a fixed capacity."""
    addresses = {name: f"127.0.0.1:{port(node, kind)}" for kind, name in enumerate(("http", "rpc", "serf"))}
    return {
        "name": f"n{node + 1}",
        "data_dir": str(Path(f"nomad/n{node + 1}").resolve()),
        "bind_addr": "127.0.0.1",
        "ports": {name: port(node, kind) for kind, name in enumerate(addresses)},
        "advertise": addresses,
        "log_level": "warn",
        "disable_update_check": True,
        "consul": {"auto_advertise": False, "server_auto_join": False, "client_auto_join": False},
        "server": {
            "enabled": node < SERVERS,
            "bootstrap_expect": SERVERS,
            "server_join": {"retry_join": [f"127.0.0.1:{port(0, 2)}"], "retry_interval": "1s"},
        },
        "client": {
            "enabled": True,
            "servers": [f"127.0.0.1:{port(server, 1)}" for server in range(SERVERS)],
            "network_interface": "lo",
            "cpu_total_compute": SLOTS * TASK_CPU,
            # Otherwise a client removes finished allocations at once if the disk is more than 80% full.
            "gc_disk_usage_threshold": 99,
            "options": {
                "fingerprint.denylist": "env_aws,env_gce,env_azure,env_digitalocean,consul,vault",
                "driver.allowlist": "raw_exec",
            },
        },
        "plugin": [{"raw_exec": [{"config": [{"enabled": True}]}]}],
    }


class Nomad:
    def __init__(self, agents: list["subprocess.Popen[bytes]"]) -> None:
        self.agents = agents

    def call(self, path: str, body: object = None) -> Any:
        content = None if body is None else json.dumps(body).encode()
        with urllib.request.urlopen(f"http://127.0.0.1:{port(0)}/v1/{path}", content, WAIT_MAX_S) as response:
            return json.load(response)

    def is_ready(self) -> bool:
        if any(agent.poll() is not None for agent in self.agents):
            raise Failed("an agent of Nomad has exited")
        try:
            nodes = self.call("nodes")
        except OSError:
            return False
        drivers = [(node["Drivers"] or {}).get("raw_exec", {}) for node in nodes if node["Status"] == "ready"]
        return sum(bool(driver.get("Healthy")) for driver in drivers) == NODES

    @staticmethod
    def job(name: str, command: str, args: list[str], count: int = 1) -> dict[str, Any]:
        config, resources = {"command": command, "args": args}, {"CPU": TASK_CPU, "MemoryMB": 32}
        task = {"Name": "task", "Driver": "raw_exec", "Config": config, "Resources": resources}
        return {"ID": name, "TaskGroups": [{"Name": "group", "Count": count, "Tasks": [task]}]}

    def deploy(self, name: str, program: Path, args: list[str]) -> None:
        job = self.job(name, f"local/{program.name}", args)
        job["Constraints"] = [{"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": "n2"}]
        source = f"http://127.0.0.1:{FILES_PORT}/{program.name}"
        job["TaskGroups"][0]["Tasks"][0]["Artifacts"] = [{"GetterSource": source}]
        address = f"-address=http://127.0.0.1:{port(0)}"
        output("nomad", "job", "run", address, "-detach", "-json", "-", text=json.dumps({"Job": job}))

    def spread(self, name: str, args: list[str]) -> None:
        spreads = [{"Attribute": "${node.unique.name}", "Weight": 100}]
        self.call("jobs", {"Job": self.job(name, str(STAMP), args, TASKS) | {"Spreads": spreads}})
        # A deployment that is still in progress would change how lost tasks are replaced.
        until("the deployment succeeds", lambda: self.deployment(name) == "successful", every=0.2)

    def deployment(self, name: str) -> object:
        return (self.call(f"job/{name}/deployment") or {}).get("Status")

    def run_jobs(self, args: list[str]) -> float:
        self.call("jobs", {"Job": self.job("job", str(STAMP), args) | {"Type": "batch", "ParameterizedJob": {}}})
        began = time.time()
        with ThreadPoolExecutor(SUBMITTERS) as pool:
            list(pool.map(self.call, ["job/job/dispatch"] * JOBS, [{}] * JOBS))

        def succeeded() -> int:
            return sum(it["ClientStatus"] == "complete" for it in self.call("allocations?task_states=false"))

        until("all jobs have succeeded", lambda: succeeded() >= JOBS, every=1)
        return began

    def pids(self, node: int) -> list[int]:
        return family(self.agents[node].pid)


@contextmanager
def nomad_cluster() -> Iterator[Nomad]:
    with ExitStack() as stack:
        serve = ["-m", "http.server", "--bind", "127.0.0.1", "--directory", "files", str(FILES_PORT)]
        stack.enter_context(background(sys.executable, *serve))
        agents = []
        for node in range(NODES):
            Path(f"n{node + 1}.json").write_text(json.dumps(agent_config(node)))
            agents.append(stack.enter_context(background("nomad", "agent", f"-config=n{node + 1}.json")))
        nomad = Nomad(agents)
        until("the file server listens", lambda: listens(os.getpid(), FILES_PORT))
        until("Nomad is ready", nomad.is_ready, every=0.3)
        yield nomad


def tasks(scheduler: Scheduler, node: int) -> list[int]:
    return [pid for pid in scheduler.pids(node) if arguments(pid)[-1:] == ["stay"]]


def overhead(scheduler: Scheduler) -> int:
    """The proportional set size of all processes except the tasks."""
    time.sleep(SETTLE_S)
    return sum(memory({*scheduler.pids(node)} - {*tasks(scheduler, node)}, "Pss") for node in range(NODES))


def recovery(scheduler: Scheduler, stamps: Stamps) -> float:
    """Stops all processes of the last nodes. As with a power failure, no connection is reset."""
    lost = range(NODES - LOST, NODES)
    instances = sum(len(tasks(scheduler, node)) for node in lost)
    if not instances:
        raise Failed("no instance runs on the nodes that are to be lost")
    pids, began = [pid for node in lost for pid in scheduler.pids(node)], time.time()
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        return stamps.wait("spread", TASKS + instances) - began
    finally:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


def measure(scheduler: Scheduler, who: str) -> None:
    stamps, idle = Stamps(f"{who}.stamps"), overhead(scheduler)
    record("nomad.voter", memory(scheduler.pids(1)), "B", who)
    record("nomad.node", memory(scheduler.pids(NODES - 1)), "B", who)
    scheduler.spread("spread", stamps.args("spread", stay=True))
    stamps.wait("spread", TASKS)
    record("nomad.task", (overhead(scheduler) - idle) / TASKS, "B", who)

    seconds = []
    for name in (f"app-{number}" for number in range(DEPLOYS)):
        program, began = new_program(f"files/{name}", BINARY_LEN), time.time()
        scheduler.deploy(name, program, stamps.args(name, stay=True))
        seconds.append(stamps.wait(name) - began)
        time.sleep(0.5)
    record("nomad.deploy", statistics.median(seconds), "s", who)

    began = scheduler.run_jobs(stamps.args("job"))
    record("nomad.jobs", JOBS / (stamps.wait("job", JOBS) - began), "/s", who)
    time.sleep(SETTLE_S)
    record("nomad.recovery", recovery(scheduler, stamps), "s", who)


def narun() -> None:
    with Cluster(NARUN, "narun", NODES, slots=SLOTS) as cluster:
        measure(Narun(cluster), "narun")


def nomad() -> None:
    record_version("Nomad", "nomad", "version")
    with nomad_cluster() as cluster:
        measure(cluster, "Nomad")


if __name__ == "__main__":
    os.environ["CHECKPOINT_DISABLE"] = "1"
    Path("files").mkdir()
    run_parts(narun, nomad)
