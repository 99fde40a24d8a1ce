"""The start of one program in a sandbox and in an image, beside bubblewrap and runc.

A start lasts from the request to the keeper, or from the spawn of the peer, until the program reads the clock.
"""

import json
import shutil
import socket
import statistics
import struct
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import cbor2  # type: ignore[import]
from host import WAIT_MAX_S, Failed, background, output, until
from results import NARUN, STAMP, record, record_version, run_parts, size
from stamps import Stamps

ROUNDS = size(30, 2)
# The candidates take turns, so that a busy moment affects all of them. The pause lets the kernel finish its cleanup.
PAUSE_S = 0.05
# The kinds of the keeper's requests and events (src/exec/keeper/message.rs). The numbers in a plan are the field
# numbers of `LaunchPlan`.
HELLO, LAUNCH, ACKNOWLEDGE = 0, 1, 4
TABLE_END, FAILED, EXITED = 2, 4, 5

DATA, ROOTFS = Path("keeper").resolve(), Path("rootfs").resolve()
# Every candidate runs the program in this directory.
WORK = DATA / "instances/bench-0"
ARGS = ["stamps", "start"]

READABLE = ["/usr", "/etc", "/opt", "/srv", "/var/lib", "/var/cache", "/home", "/mnt", "/media", "/run"]
LANDLOCK = {0: [], 1: [{0: path, 1: {0: True, 1: False, 2: True, 3: False}} for path in READABLE], 4: False, 5: False}
# A cgroup, seccomp, and ten Landlock rules.
SANDBOX = {3: bytes(STAMP), 11: {5: LANDLOCK}}
# What a node sends for an image with the files of ROOTFS, and a network of its own.
IMAGE = {
    3: b"stamp",
    11: {0: "0", 3: {0: True, 1: True, 2: True}},
    12: {0: "root", 1: 0, 2: 0, 3: [0]},
    17: "stamp",
    35: {0: bytes(DATA / "image"), 1: "bench-0", 2: False, 3: False, 4: False, 5: 64 << 20, 6: []},
    40: {0: "bench-0", 2: {}, 3: {}, 4: [], 5: {0: 0, 1: [], 2: {}}},
}


class Keeper:
    """A connection to a keeper, as a node has."""

    def __init__(self) -> None:
        self.socket, self.runs = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET), 0
        until("the keeper listens", lambda: self.socket.connect_ex("keeper/keeper.sock") == 0)
        self.socket.settimeout(WAIT_MAX_S)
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
                raise Failed(f"the keeper has not started the program: {fields[1]}")
        raise Failed("the keeper has closed the connection")

    def run(self, fields: dict[int, Any]) -> None:
        self.runs += 1
        run = struct.pack(">QQ", self.runs, self.runs)
        plan = {0: {0: "bench", 1: 0}, 1: run, 2: bytes(32), 5: ARGS, 6: [["PATH", "/bin"]], 7: bytes(WORK)}
        self.send(LAUNCH, {0: plan | {8: bytes(DATA / "logs/bench-0"), 9: False, 10: 1} | fields})
        self.wait_for(EXITED)
        self.send(ACKNOWLEDGE, {0: run})


def runc_command() -> list[str]:
    """runc's default configuration. Its network namespace has only loopback, and its root is already mounted."""
    bundle = Path("bundle").resolve()
    bundle.mkdir()
    output("runc", "spec", "--bundle", bundle)
    config = json.loads((bundle / "config.json").read_text())
    config["root"]["path"] = str(ROOTFS)
    config["process"] |= {"terminal": False, "args": ["stamp", *ARGS], "cwd": "/work"}
    config["mounts"].append({"destination": "/work", "source": str(WORK), "options": ["bind"]})
    (bundle / "config.json").write_text(json.dumps(config))
    return ["runc", "--root", str(bundle / "state"), "run", "--bundle", str(bundle), "bench"]


def measure() -> None:
    record_version("bubblewrap", "bwrap", "--version")
    record_version("runc", "runc", "--version")
    for folder in (WORK, DATA / "image", ROOTFS / "bin"):
        folder.mkdir(parents=True)
    shutil.copy(STAMP, ROOTFS / "bin")
    (DATA / "image/0").symlink_to(ROOTFS)
    bwrap = [
        "bwrap",
        "--bind",
        "/",
        "/",
        "--dev",
        "/dev",
        "--unshare-pid",
        "--unshare-ipc",
        "--die-with-parent",
        "--new-session",
    ]
    runc, stamps = runc_command(), Stamps(WORK / ARGS[0])
    with background(NARUN, "keeper", "--data-dir", DATA):
        keeper = Keeper()
        candidates: dict[tuple[str, str], Callable[[], object]] = {
            ("starts.sandbox", "narun"): lambda: keeper.run(SANDBOX),
            ("starts.sandbox", "bubblewrap"): lambda: subprocess.run([*bwrap, STAMP, *ARGS], cwd=WORK, check=True),
            ("starts.image", "narun"): lambda: keeper.run(IMAGE),
            ("starts.image", "runc"): lambda: subprocess.run(runc, check=True),
        }
        seconds: dict[tuple[str, str], list[float]] = {name: [] for name in candidates}
        for _ in range(ROUNDS):
            for name, start in candidates.items():
                count, began = len(stamps.read()), time.time()
                start()
                seconds[name].append(stamps.read()[count].at - began)
                time.sleep(PAUSE_S)
    for (key, who), taken in seconds.items():
        record(key, statistics.median(taken), "s", who)


if __name__ == "__main__":
    run_parts(measure)
