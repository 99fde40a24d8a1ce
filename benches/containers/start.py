"""Measures starts in an image and their memory. `benches/containers.sh` runs this file.

A start lasts from the request to the keeper, or from the spawn of runc, until the program reads the clock.
"""

import argparse
import json
import os
import re
import socket
import statistics
import struct
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import cbor2  # type: ignore[import]

WAIT_S = 30
# The candidates take turns, so that a busy moment affects all of them. The pause lets the kernel finish its cleanup.
PAUSE_S = 0.1
# The kinds of the keeper's requests and events (src/exec/keeper/message.rs).
HELLO, LAUNCH, ACKNOWLEDGE, SHUT_DOWN = 0, 1, 4, 6
TABLE_END, LAUNCHED, FAILED, EXITED = 2, 3, 4, 5


def now() -> int:
    return time.clock_gettime_ns(time.CLOCK_MONOTONIC)


def millis_until_stamp(folder: Path, started: int) -> float:
    stamped: int = struct.unpack("<q", (folder / "stamp").read_bytes())[0]
    (folder / "stamp").unlink()
    return (stamped - started) / 1e6


class Keeper:
    """A keeper that gets the plans that a node would send for an image with the files of `rootfs`."""

    def __init__(self, narun: str, data: Path, rootfs: Path) -> None:
        self.data, self.runs = data, 0
        (data / "image").mkdir(parents=True)
        (data / "image" / "0").symlink_to(rootfs)
        self.process = subprocess.Popen([narun, "keeper", "--data-dir", data], stderr=subprocess.DEVNULL)
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        deadline = time.monotonic() + WAIT_S
        while self.socket.connect_ex(str(data / "keeper.sock")) != 0 and time.monotonic() < deadline:
            time.sleep(0.01)
        self.socket.settimeout(WAIT_S)
        self.send(HELLO, {0: 3, 1: 3})
        self.wait_for(TABLE_END)

    def send(self, kind: int, fields: dict[int, Any]) -> None:
        self.socket.send(b"\1\0" + cbor2.dumps([kind, fields]))

    def wait_for(self, wanted: int) -> None:
        while packet := self.socket.recv(65536):
            kind, fields = cbor2.loads(packet[2:]) if packet[1] == 0 else (None, {})
            if kind == wanted:
                return
            if kind == FAILED:
                sys.exit(f"narun did not start the program: {fields[1]}")
        sys.exit("the keeper closed the connection")

    def launch(self, words: list[str], index: int, has_network: bool, has_init: bool) -> bytes:
        self.runs += 1
        run, name = struct.pack(">QQ", self.runs, self.runs), f"bench-{index}"
        plan = {
            0: {0: "bench", 1: index},
            1: run,
            2: bytes(32),
            3: words[0].encode(),
            5: words[1:],
            6: [["PATH", "/bin"]],
            7: bytes(self.data / "instances" / name),
            8: bytes(self.data / "logs" / name),
            9: False,
            10: 1,
            11: {0: "0", 3: {0: True, 1: True, 2: True}},
            12: {0: "root", 1: 0, 2: 0, 3: [0]},
            17: words[0],
            35: {0: bytes(self.data / "image"), 1: name, 2: False, 3: has_init, 4: False, 5: 64 << 20, 6: []},
            40: {0: name, 2: {}, 3: {}, 4: [], 5: {0: 0, 1: [], 2: {}}} if has_network else None,
        }
        self.send(LAUNCH, {0: plan})
        return run

    def start(self, has_network: bool) -> float:
        started = now()
        run = self.launch(["stamp"], 0, has_network, has_init=False)
        self.wait_for(EXITED)
        self.send(ACKNOWLEDGE, {0: run})
        return millis_until_stamp(self.data / "instances" / "bench-0", started)

    def memory_kib(self) -> int:
        """The proportional set size of the keeper and its inits."""
        pid = self.process.pid
        family = [str(pid), *Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
        own = [one for one in family if Path(f"/proc/{one}/comm").read_text() != "sleep\n"]
        return sum(kib(Path(f"/proc/{one}/smaps_rollup"), "Pss") for one in own)

    def stop(self) -> None:
        self.send(SHUT_DOWN, {0: 100})
        self.process.wait(WAIT_S)


def kib(path: Path, names: str) -> int:
    return sum(map(int, re.findall(rf"^(?:{names}):\s+(\d+) kB", path.read_text(), re.MULTILINE)))


def runc_bundle(bundle: Path, rootfs: Path, has_network: bool) -> Path:
    """runc's default configuration. Its network namespace has only loopback, and its root is already mounted."""
    (bundle / "work").mkdir(parents=True)
    subprocess.run(["runc", "spec", "--bundle", bundle], check=True)
    config = json.loads((bundle / "config.json").read_text())
    config["root"]["path"] = str(rootfs)
    config["process"] |= {"terminal": False, "args": ["stamp"], "cwd": "/work"}
    config["mounts"].append({"destination": "/work", "source": str(bundle / "work"), "options": ["bind"]})
    namespaces = config["linux"]["namespaces"]
    config["linux"]["namespaces"] = [one for one in namespaces if has_network or one["type"] != "network"]
    (bundle / "config.json").write_text(json.dumps(config))
    return bundle


def runc_start(bundle: Path) -> float:
    command = ["runc", "--root", str(bundle / "state"), "run", "--bundle", str(bundle), f"narun-bench-{os.getpid()}"]
    started = now()
    subprocess.run(command, stdin=subprocess.DEVNULL, check=True)
    return millis_until_stamp(bundle / "work", started)


def starts(narun: str, folder: Path, rounds: int) -> None:
    rootfs = folder / "rootfs"
    keeper = Keeper(narun, folder / "starts", rootfs)
    try:
        candidates: dict[str, Callable[[], float]] = {
            "narun, host network": partial(keeper.start, False),
            "runc, host network": partial(runc_start, runc_bundle(folder / "host", rootfs, False)),
            "narun, own network with veth": partial(keeper.start, True),
            "runc, own network without veth": partial(runc_start, runc_bundle(folder / "own", rootfs, True)),
        }
        times: dict[str, list[float]] = {name: [] for name in candidates}
        for _ in range(rounds):
            for name, start in candidates.items():
                times[name].append(start())
                time.sleep(PAUSE_S)
    finally:
        keeper.stop()
    for name, millis in times.items():
        median, p90 = statistics.median(millis), statistics.quantiles(millis, n=10)[-1]
        print(json.dumps({"what": f"start: {name}", "median_ms": round(median, 2), "p90_ms": round(p90, 2)}))


def memory(narun: str, folder: Path, count: int, has_init: bool) -> None:
    keeper = Keeper(narun, folder / f"memory-{has_init}", folder / "rootfs")
    sizes = []
    try:
        for indexes in (range(1), range(1, count + 1)):
            for index in indexes:
                keeper.launch(["sleep", "600"], index, has_network=True, has_init=has_init)
                keeper.wait_for(LAUNCHED)
            time.sleep(2)
            sizes.append((keeper.memory_kib(), kib(Path("/proc/meminfo"), "SUnreclaim|KernelStack|PageTables|Percpu")))
    finally:
        keeper.stop()
    own, kernel = (round((after - before) / count) for before, after in zip(*sizes, strict=True))
    what = f"memory per instance with an own network, {'with' if has_init else 'without'} init"
    print(json.dumps({"what": what, "narun_kib": own, "kernel_kib": kernel}))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("narun")
    parser.add_argument("folder", type=Path)
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--instances", type=int, default=100)
    options = parser.parse_args()
    starts(options.narun, options.folder, options.rounds)
    for has_init in (False, True):
        memory(options.narun, options.folder, options.instances, has_init)


if __name__ == "__main__":
    main()
