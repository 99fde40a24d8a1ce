#!/usr/bin/env python3
"""Jobs on real nodes: how many a second, how soon the first output is seen, what a long queue costs, how soon a key is echoed.

  jobs.py NARUN FOLDER COUNT QUEUED PART...
"""

import itertools
import json
import os
import pty
import shutil
import statistics
import subprocess
import sys
import threading
import time
import tty
from collections.abc import Callable, Iterable
from datetime import datetime
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent / "cron"))

from nodes import Api, Cluster, Node, until  # noqa: E402

# Who submits at once. One entry of the ledger takes all that wait.
SUBMITTERS = 64
NODES = 8
# Jobs that a node runs at the same time. These end at once, so that more of them than processors keep a node busy.
SLOTS = 16
PEER_WORKERS = 8
ROUNDS = 300
# Steps one after the other, and at once.
CHAIN = 200
MANY = 1000
KEYS = 300
PAGES = 200
TRUE = "name: t\ntag: v1\nrunMode: job\ncommand: /bin/true\nmode: landlock\nlandlock: {shared: true}\n"


def say(what: str, **figures: object) -> None:
    print(json.dumps({"what": what, **figures}), flush=True)


def spread(seconds: Iterable[float]) -> dict[str, float]:
    """The median and the 99th percentile, in milliseconds."""
    parts = statistics.quantiles(seconds, n=100)
    return {"p50_ms": round(parts[49] * 1000, 1), "p99_ms": round(parts[98] * 1000, 1)}


def submit(nodes: list[Node], count: int, new: dict[str, object]) -> None:
    """Submits a job so many times, at all nodes in turn."""
    numbers = iter(range(count))
    troubles: list[BaseException] = []
    lock = threading.Lock()
    body = json.dumps(new).encode()
    # Always the same bytes: what a client costs is not measured here.
    head = f"POST /v1/jobs HTTP/1.1\r\nhost: n\r\ncontent-type: application/json\r\ncontent-length: {len(body)}\r\n\r\n"
    request = head.encode() + body

    def work(node: Node) -> None:
        api = Api(node.data / "narun.sock")
        try:
            api.connect()
            while not troubles:
                with lock:
                    if next(numbers, None) is None:
                        return
                api.sock.sendall(request)
                answer = api.sock.recv(65536)
                if not (answer.startswith(b"HTTP/1.1 200") and answer.endswith(b"}")):
                    raise SystemExit(f"a job was not taken: {answer!r}")
        except BaseException as trouble:  # Whatever it is, the others are to stop and it is to be told.
            troubles.append(trouble)
        finally:
            api.close()

    threads = [threading.Thread(target=work, args=[nodes[number % len(nodes)]]) for number in range(SUBMITTERS)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if troubles:
        raise troubles[0]


def ended(node: Node) -> list[datetime]:
    """When jobs have ended, as far as they are kept."""
    moments, before = [], ""
    api = Api(node.data / "narun.sock")
    while page := api.ask("GET", f"/v1/jobs?limit=200{before}"):
        failed = [job for job in page if job["state"] != "succeeded"]
        if failed:
            raise SystemExit(f"a job has not succeeded: {failed[0]}")
        moments += [datetime.fromisoformat(job["ended_at"]) for job in page]
        before = f"&before={page[-1]['number']}"
    api.close()
    return sorted(moments)


def rate(binary: str, folder: Path, count: int) -> None:
    with Cluster(binary, folder / "rate", NODES, options=("--slots", str(SLOTS))) as cluster:
        first = cluster.nodes[0]
        submit([first], NODES, {"spec": TRUE})
        began = time.monotonic()
        submit([first], count, {"spec": TRUE})
        submitted = time.monotonic() - began

        def is_done() -> bool:
            return all(queue["queued"] + queue["running"] == 0 for queue in first.ask("GET", "/v1/queues"))

        until("all jobs have ended", is_done, longest=600)
        took = time.monotonic() - began
        moments = ended(first)
        part = len(moments) // 10
        head, tail = ((moments[at + part] - moments[at]).total_seconds() for at in (0, len(moments) - part - 1))
        say("jobs a second", jobs=count, nodes=NODES, seconds=round(took, 2), submitted_after=round(submitted, 2),
            a_second=round(count / took), kept=len(moments), first_tenth=round(part / head), last_tenth=round(part / tail))


def first_output(binary: str, folder: Path) -> None:
    new = {"spec": TRUE.replace("/bin/true", "/bin/echo\nargs: [hello]")}
    with Cluster(binary, folder / "first", 3) as cluster:
        took = []
        for number in range(ROUNDS):
            # Idle again.
            time.sleep(0.02)
            api = Api(cluster.nodes[number % 3].data / "narun.sock")
            began = time.monotonic()
            job = api.ask("POST", "/v1/jobs", new)["job_id"]
            api.request("GET", f"/v1/jobs/{job}/events?follow=true")
            answer = api.getresponse()
            while json.loads(answer.readline())["kind"] != "output":
                pass
            took.append(time.monotonic() - began)
            answer.read()
            api.close()
        say("from submit to first output", jobs=ROUNDS, nodes=3, **spread(took))


def queued(binary: str, folder: Path, count: int) -> None:
    with Cluster(binary, folder / "queued", 3) as cluster:
        first = cluster.nodes[0]
        first.ask("POST", "/v1/queues/default", {"paused": True})
        began = time.monotonic()
        submit(cluster.nodes, count, {"spec": TRUE})
        submitted = time.monotonic() - began
        api, took, before = Api(first.data / "narun.sock"), [], ""
        for _ in range(PAGES):
            began = time.monotonic()
            page = api.ask("GET", f"/v1/jobs?limit=200{before}")
            took.append(time.monotonic() - began)
            before = f"&before={page[-1]['number']}" if len(page) == 200 else ""
        api.close()
        memory = [memory_mib(node.process.pid) for node in cluster.nodes]
        say("a long queue", queued=count, submitted_a_second=round(count / submitted), memory_mib=max(memory), **spread(took))


def workflows(binary: str, folder: Path) -> None:
    """Steps one after the other beside jobs one after the other, and a thousand of both at once."""
    with Cluster(binary, folder / "flows", 3, options=("--slots", str(SLOTS))) as cluster:
        first = cluster.nodes[0]
        api = Api(first.data / "narun.sock")
        chain = "".join("  - {command: [/bin/true]}\n" for _ in range(CHAIN))
        many = f"  - {{command: [/bin/true], matrix: {{n: [{', '.join(map(str, range(MANY)))}]}}}}\n"
        # A timeout takes narun's runner beside the program.
        watched = many.replace("matrix:", "timeout: 60, matrix:")
        for name, steps in [("chain", chain), ("many", many), ("watched", watched)]:
            api.ask("POST", "/v1/workflows", {"spec": f"name: {name}\nsteps:\n{steps}"})

        def run(name: str) -> list[dict[str, str]]:
            """Runs a workflow; gives its steps."""
            run = {"run_id": api.ask("POST", f"/v1/workflows/{name}/run", {})["run_id"], "changed": 0, "ended_at": None}
            while not run["ended_at"]:
                query = f"since={run['changed']}&timeout_ms=10000"
                run = api.ask("GET", f"/v1/workflow-runs/{run['run_id']}/wait?{query}")
            if run["state"] != "succeeded":
                raise SystemExit(f"a run has not succeeded: {run}")
            return list(run["steps"])

        jobs = []
        for _ in range(CHAIN):
            began = time.monotonic()
            job = api.ask("POST", "/v1/jobs", {"spec": TRUE.replace("mode: landlock\nlandlock: {shared: true}\n", "")})
            job = {"changed": 0, "ended_at": None, **job}
            while not job["ended_at"]:
                job = api.ask("GET", f"/v1/jobs/{job['job_id']}/wait?since={job['changed']}&timeout_ms=10000")
            jobs.append(time.monotonic() - began)
        ends = [datetime.fromisoformat(step["ended_at"]) for step in run("chain")]
        took = [(after - before).total_seconds() for before, after in itertools.pairwise(ends)]
        say("jobs one after the other", jobs=CHAIN, **spread(jobs))
        say("steps one after the other", steps=CHAIN, **spread(took))
        for name, what in [("watched", "steps with a timeout at once"), ("many", "steps at once")]:
            began = time.monotonic()
            run(name)
            say(what, steps=MANY, seconds=round(time.monotonic() - began, 2))
        began = time.monotonic()
        submit([first], MANY, {"spec": TRUE.replace("mode: landlock\nlandlock: {shared: true}\n", "")})
        until("all jobs have ended", lambda: all(one["queued"] + one["running"] == 0 for one in api.ask("GET", "/v1/queues")))
        say("jobs at once", jobs=MANY, seconds=round(time.monotonic() - began, 2))
        api.close()


def memory_mib(pid: int) -> int:
    rows = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return next(int(row.split()[1]) for row in rows if row.startswith("Pss:")) // 1024


def keys(binary: str, folder: Path) -> None:
    """A key is typed at one node, for a program on another."""
    with Cluster(binary, folder / "keys", 3) as cluster:
        first, _, third = cluster.nodes
        # The program gives each key back itself, once.
        echo = "/bin/sh\nargs: [-c, 'stty raw -echo; exec cat']"
        spec = f"name: t\ntag: v1\nrunMode: job\ncommand: {echo}\n" + "terminal: 80x24\nnodes: [{name: n1}]\n"
        job = first.ask("POST", "/v1/jobs", {"spec": spec})["job_id"]
        outer, inner = pty.openpty()
        tty.setraw(inner)
        typist = subprocess.Popen([binary, "job", "attach", job, "--data-dir", third.data], stdin=inner, stdout=inner)
        took = []
        # Until the way stands.
        os.write(outer, b"!")
        await_key(outer, b"!")
        for number in range(KEYS):
            time.sleep(0.01)
            key = bytes([ord("a") + number % 26])
            began = time.monotonic()
            os.write(outer, key)
            await_key(outer, key)
            took.append(time.monotonic() - began)
        first.ask("POST", f"/v1/jobs/{job}/cancel", {})
        typist.wait()
        say("from a key to its echo", keys=KEYS, **spread(took))


def await_key(terminal: int, key: bytes) -> None:
    while not os.read(terminal, 1000).endswith(key):
        pass


def spooler(folder: Path, count: int) -> None:
    environment = {**os.environ, "TS_SOCKET": str(folder / "tsp"), "TMPDIR": str(folder), "TS_MAXFINISHED": "10"}

    def tsp(*words: str) -> None:
        subprocess.run(["tsp", *words], env=environment, check=True, stdout=subprocess.DEVNULL)

    tsp("-S", str(PEER_WORKERS))
    began = time.monotonic()
    for _ in range(count):
        tsp("-n", "/bin/true")
    tsp("-w")
    say("jobs a second", peer="task-spooler", jobs=count, a_second=round(count / (time.monotonic() - began)))
    tsp("-K")


def rq(folder: Path, count: int) -> None:
    """Its workers run what is queued in Redis."""
    socket = folder / "redis"
    redis = subprocess.Popen(["redis-server", "--port", "0", "--unixsocket", socket, "--save", "", "--appendonly", "yes",
                              "--dir", folder], stdout=subprocess.DEVNULL)
    until("Redis serves", socket.exists)
    url = f"unix://{socket}"
    source = f"""
import subprocess
from redis import Redis
from rq import Queue
queue = Queue(connection=Redis(unix_socket_path={str(socket)!r}))
jobs = [Queue.prepare_data(subprocess.run, args=(["/bin/true"],)) for _ in range({count})]
queue.enqueue_many(jobs)
"""
    began = time.monotonic()
    # That of Debian, which has the packages.
    subprocess.run(["/usr/bin/python3", "-c", source], check=True)
    worker = [shutil.which("rq") or "rq", "worker", "--burst", "--quiet", "--url", url]
    workers = [subprocess.Popen(worker, cwd=folder) for _ in range(PEER_WORKERS)]
    for one in workers:
        one.wait()
    say("jobs a second", peer="rq with Redis", jobs=count, a_second=round(count / (time.monotonic() - began)))
    redis.terminate()
    redis.wait()


def main() -> None:
    binary, folder, count, many, *wanted = sys.argv[1:]
    place = Path(folder)
    parts: dict[str, Callable[[], None]] = {
        "rate": lambda: rate(binary, place, int(count)),
        "first": lambda: first_output(binary, place),
        "queued": lambda: queued(binary, place, int(many)),
        "keys": lambda: keys(binary, place),
        "workflows": lambda: workflows(binary, place),
        # Their rate does not change with the number.
        "spooler": lambda: spooler(place, int(count) // 5),
        "rq": lambda: rq(place, int(count) // 10),
    }
    for part in wanted or parts:
        parts[part]()


if __name__ == "__main__":
    main()
