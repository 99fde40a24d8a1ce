"""What a section gets from run.py, and how it reports figures.

A section runs in an empty directory. It appends one JSON object per figure to its file of results, so the figures
survive a later failure. template.md refers to a figure by its key.
"""

import json
import os
import re
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Literal

NARUN = Path(os.environ["BENCH_PROGRAMS"], "narun")
# See programs/stamp.c.
STAMP = Path(os.environ["BENCH_PROGRAMS"], "stamp")
BENCHES = Path(__file__).resolve().parent

# Lower is better, except for "/s". "%" is a percentage, and "" is a count.
Unit = Literal["s", "B", "B/s", "/s", "%", ""]


def size(full: int, smoke: int) -> int:
    """A count or duration, and its replacement under `--smoke`."""
    return smoke if os.environ["BENCH_SMOKE"] else full


def append(row: dict[str, object]) -> None:
    print(json.dumps(row), flush=True)
    with open(os.environ["BENCH_ROWS"], "a") as rows:
        rows.write(json.dumps(row) + "\n")


def record(key: str, value: float, unit: Unit, who: str = "narun") -> None:
    append({"key": key, "who": who, "value": value, "unit": unit})


def record_version(peer: str, *command: str) -> None:
    """Records the first version number that the command prints."""
    printed = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False).stdout
    found = re.search(r"\d+(\.\d+)+", printed)
    append({"peer": peer, "version": found[0] if found else "(unknown version)"})


def record_package(peer: str, package: str) -> None:
    """Records the version of a Debian package, for a program that prints no version or a wrong one."""
    record_version(peer, "dpkg-query", "--show", "--showformat=${Version}", package)


def percentile(values: Iterable[float], percent: int) -> float:
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, len(ordered) * percent // 100)]


def run_parts(*parts: Callable[[], None]) -> None:
    """Runs every part, even if an earlier part fails, and exits."""
    status = 0
    for part in parts:
        try:
            part()
        except Exception:  # noqa: BLE001
            traceback.print_exc()
            status = 1
    sys.exit(status)
