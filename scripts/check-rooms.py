#!/usr/bin/env python3
"""Checks that arrows point down only: code in src/ uses only its own room and rooms below it.

Reads the `crate::` paths of all files outside of tests. Paths with `super::` stay within one folder and are not read. A file
belongs to the room with the longest matching path, so `node/engine/jobs` is part of `node/engine` and not of `node`.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

SRC = Path(__file__).parent.parent / "src"

# From top to bottom. Rooms on one line do not use each other.
ROOMS = [
    ["main", "decoders"],
    ["cli"],
    ["node/run"],
    ["api"],
    ["node"],
    ["ledger/raft", "blobs", "exec/keeper"],
    ["gossip/join"],
    ["gossip/transport"],
    ["node/shells"],
    ["node/engine"],
    ["node/identity", "node/layout"],
    ["gossip"],
    ["ledger"],
    ["workflow", "exec/supervisor"],
    ["crdt"],
    ["spec"],
    ["blobs/inventory"],
    ["blobs/image", "blobs/plan", "database"],
    ["exec"],
    ["capacity", "confinement", "platform", "secrets"],
    ["folders", "ids", "time"],
]

LEVEL = {room: level for level, rooms in enumerate(ROOMS) for room in rooms}

# Tests may use everything.
TEST_FILE = re.compile(r"(^|/)(tests?|trial|skip)(\.rs$|/)|_tests\.rs$")
TEST_ITEM = re.compile(r"#\[cfg\(test\)\]\n(?:#\[[^\n]*\n)*[^\n;{]*(?:;|\{\n.*?\n\})", re.DOTALL)
TEST_MODULE = re.compile(r"#\[cfg\(test\)\]\n(?:#\[[^\n]*\n)*(?:pub(?:\([^)]*\))? )?mod (\w+);")


def room_of(path: str) -> str | None:
    """The room of a module path such as `node/engine/jobs`. None: it is no room."""
    while path and path not in LEVEL:
        path = path.rpartition("/")[0]
    return path or None


def test_modules(files: dict[Path, str]) -> Iterator[Path]:
    """The files and folders of modules that exist in tests only."""
    for file, text in files.items():
        folder = file.parent if file.name in ("mod.rs", "lib.rs") else file.with_suffix("")
        for name in TEST_MODULE.findall(text):
            yield folder / name


def main() -> None:
    files = {path: path.read_text() for path in sorted(SRC.rglob("*.rs"))}
    tests = set(test_modules(files))
    wrong = []
    for file, text in files.items():
        name = file.relative_to(SRC).as_posix()
        if TEST_FILE.search(name) or file.with_suffix("") in tests or tests.intersection(file.parents):
            continue
        own = room_of(name.removesuffix(".rs").removesuffix("/mod"))
        # Blanked and not removed, so that line numbers stay.
        text = TEST_ITEM.sub(lambda item: "\n" * item[0].count("\n"), text)
        for number, line in enumerate(text.splitlines(), 1):
            for path in re.findall(r"\bcrate((?:::\w+)+)", line.split("//")[0]):
                used = room_of(path[2:].replace("::", "/"))
                if own and used and own != used and LEVEL[used] <= LEVEL[own]:
                    wrong.append(f"src/{name}:{number}: `{own}` uses `{used}`, which is not below it")
    if wrong:
        print(*wrong, sep="\n", file=sys.stderr)
        sys.exit("check-rooms: arrows have to point down; move what both need into a lower room")
    print(f"check-rooms: {len(files)} files, all arrows point down")


main()
