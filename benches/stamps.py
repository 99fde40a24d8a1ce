"""Reads the lines that programs/stamp.c writes."""

import os
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from host import until
from results import STAMP

# The part of a new program that must not be changed.
HEAD_LEN = 4096


class Stamp(NamedTuple):
    name: str
    # Seconds since 1970, as is the slot. The slot is 0 unless a schedule of narun has started the program.
    at: float
    slot: int
    node: str


class Stamps:
    def __init__(self, path: str | Path) -> None:
        self.path, self.offset = Path(path).resolve(), 0
        self.stamps: list[Stamp] = []
        self.path.touch()

    def args(self, name: str, stay: bool = False) -> list[str]:
        """The arguments that make the program write to this file."""
        return [str(self.path), name, *(["stay"] if stay else [])]

    def read(self) -> list[Stamp]:
        """All stamps so far."""
        with open(self.path, "rb") as file:
            file.seek(self.offset)
            content = file.read()
        content = content[: content.rfind(b"\n") + 1]
        self.offset += len(content)
        for name, nanoseconds, scheduled, node in map(str.split, content.decode().splitlines()):
            slot = 0 if scheduled == "-" else int(datetime.fromisoformat(scheduled).timestamp())
            self.stamps.append(Stamp(name, int(nanoseconds) / 1e9, slot, node))
        return self.stamps

    def wait(self, name: str, count: int = 1) -> float:
        """Waits for `count` stamps with this name, and returns the time of the last of them."""

        def times() -> list[float]:
            return sorted(stamp.at for stamp in self.read() if stamp.name == name)

        until(f"`{name}` has started {count} times", lambda: len(times()) >= count, every=0.05)
        return times()[count - 1]


def new_program(path: str, length: int) -> Path:
    """Writes a script that runs the stamp program, with a random tail, so that no node has stored any part of it."""
    head = f'#!/bin/sh\nexec {STAMP} "$@"\n'.encode().ljust(HEAD_LEN, b"\n")
    Path(path).write_bytes(head + os.urandom(length - len(head)))
    Path(path).chmod(0o755)
    os.sync()
    return Path(path).resolve()
