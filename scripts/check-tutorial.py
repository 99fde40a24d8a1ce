#!/usr/bin/env python3
"""Runs the commands of a part of the tutorial in a temporary directory and checks their output.

All `sh` blocks run in order in one Bash process, which stops at the first failing command. A `text` block directly
after an `sh` block is that block's sample output. The checks use names, columns and state words, never the wording of
a message. scripts/check-tutorials.sh runs both parts, each in a network of its own.
"""

import argparse
import contextlib
import ctypes
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent

# A part takes up to 90 s. Its wait loops have no deadline of their own, so this one ends them.
TUTORIAL_SECONDS = 300
# `narun stop` waits up to 10 s for other nodes, and then up to 10 s for its instances.
STOP_SECONDS = 30
POLL_SECONDS = 0.05
PR_SET_CHILD_SUBREAPER = 36

# For each section, the patterns that its output must match, and the minimum number of matching lines.
Expected = dict[str, list[tuple[str, int]]]

CLUSTER: Expected = {
    "Start a cluster": [(r"^n[123] +alive ", 3)],
    "Deploy a service": [
        (r"^hello +v1 +service .* n[123] +alive .* 1 +1 +\[hello-[012]\]$", 3),
        (r"\[hello-[012]\] \[stdout\] hello from n[123]$", 3),
    ],
    "Kill a node": [
        (r"^n3 +down ", 1),
        (r"^hello .* n[12] +alive .* 2 +2 +\[hello-[012],hello-[012]\]$", 1),
    ],
    "Run a schedule": [(r"^[0-9a-f]+ .* success +0 ", 3)],
    "Run a job": [(r"^job on n3$", 1), (r"^[0-9a-f]+ +succeeded +default +n3 ", 1)],
    "Open the web UI": [(r"^https?://127\.0\.0\.1:\d+/", 1)],
}

APP: Expected = {
    "Bring the shop up": [
        (r"^shop-(web|worker|stats|db|redis) +service +v1 +ready ", 5),
        (r"^(stats\.)?shop\.localhost .* active ", 2),
        (r'^{"order": 1}$', 1),
        (r'^{"shipped":1}$', 1),
        (r"dumps/\w+\.dump", 1),
    ],
    "Update it under load": [(r"changed +shop/urls\.py", 1), (r'^{"greeting": "Hello", "orders": 1}$', 1)],
    "Ship a broken update": [(r"ModuleNotFoundError: .*sentry_sdk", 1), (r"^exit code 1$", 1)],
    "Roll back by hand": [
        (r"^shop-(web|worker|stats|db|redis) +service +v1 +ready ", 5),
        (r"^3 +v3 .* rolled-back ", 1),
    ],
    # The whole output: any error of curl, and any other status, would add a line.
    "Count the responses": [(r'\A( *\d+ {"greeting": "(Hello|Welcome)", "orders": 1} 200\n){2}\Z', 1)],
}

PARTS = {1: ("tutorial.md", CLUSTER), 2: ("tutorial-app.md", APP)}

BLOCK = re.compile(
    r"^## (?P<section>[^\n]+)$|^```sh\n(?P<commands>.*?)^```\n(?:\n```text\n(?P<sample>.*?)^```\n)?",
    re.MULTILINE | re.DOTALL,
)
TABLE_HEADER = re.compile(r"^[A-Z_]+(?: +[A-Z_]+)+$", re.MULTILINE)


class CheckError(Exception):
    """The tutorial does not work as written."""


@dataclass(frozen=True)
class Step:
    """An `sh` block, and the position of its sample output in the tutorial."""

    section: str
    commands: str
    sample: slice | None


def parse(text: str) -> list[Step]:
    steps = []
    section = ""
    for match in BLOCK.finditer(text):
        if match["section"]:
            section = match["section"]
        else:
            sample = None if match["sample"] is None else slice(*match.span("sample"))
            steps.append(Step(section, match["commands"], sample))
    return steps


def adopt_orphans() -> None:
    """Makes keepers and instances children of this process when their parents exit, so that none can be left behind."""
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "cannot become a subreaper")


def running_children() -> list[int]:
    """Returns this process's live children. They are not reaped, so their IDs cannot be reused."""
    children = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            state, parent = stat.read_bytes().rpartition(b") ")[2].split()[:2]
            if int(parent) == os.getpid() and state not in b"ZX":
                children.append(int(stat.parent.name))
    return children


def wait_for_children() -> None:
    deadline = time.monotonic() + STOP_SECONDS
    while children := running_children():
        if time.monotonic() > deadline:
            raise CheckError(f"the tutorial left processes running: {children}")
        time.sleep(POLL_SECONDS)


def stop_everything(narun: Path, work: Path, env: dict[str, str]) -> None:
    """Stops the nodes in an orderly way, which removes their cgroups, and then kills any remaining descendants."""
    for socket in [*work.glob("*/*/narun.sock"), *work.glob("*/*/data/narun.sock")]:
        command = [str(narun), "stop", "--data-dir", str(socket.parent)]
        with contextlib.suppress(subprocess.TimeoutExpired):
            subprocess.run(command, env=env, capture_output=True, timeout=STOP_SECONDS, check=False)
    while children := running_children():
        for child in children:
            os.kill(child, signal.SIGKILL)
        time.sleep(POLL_SECONDS)


def run(steps: list[Step], narun: Path, root: Path) -> list[str]:
    """Runs the steps in `root`, prints a transcript, and returns each step's output."""
    work, bin_dir = root / "work", root / "bin"
    work.mkdir()
    bin_dir.mkdir()
    (bin_dir / "narun").symlink_to(narun)
    # The caller's NARUN_API or NARUN_DATA_DIR would send the tutorial's commands to a real cluster.
    env = {name: value for name, value in os.environ.items() if not name.startswith("NARUN_")}
    env["PATH"] = f"{bin_dir}{os.pathsep}{env.get('PATH', os.defpath)}"
    # Part 2 starts in a checkout, and creates directories that must be removed after a failure too.
    for name in ("examples", "scripts"):
        (work / name).symlink_to(REPOSITORY / name)
    env["TMPDIR"] = str(work)

    files = [root / f"output-{index}" for index in range(len(steps))]
    script = root / "tutorial.sh"
    script.write_text(
        "".join(
            f"{{\n{step.commands}}} >{shlex.quote(str(file))} 2>&1\n" for step, file in zip(steps, files, strict=True)
        )
    )
    try:
        subprocess.run(
            ["bash", "-euo", "pipefail", str(script)],
            cwd=work,
            env=env,
            stdin=subprocess.DEVNULL,
            timeout=TUTORIAL_SECONDS,
            check=True,
        )
        wait_for_children()
    except subprocess.CalledProcessError as error:
        raise CheckError(f"the last block above exited with code {error.returncode}") from error
    except subprocess.TimeoutExpired as error:
        raise CheckError(f"the last block above was still running after {TUTORIAL_SECONDS} s") from error
    finally:
        stop_everything(narun, work, env)
        # The tutorial's last step removes the node logs, so they are printed only after a failure.
        for log in sorted([*work.glob("*/*.log"), *work.glob("*/*/log")]):
            print(f"--- {log.relative_to(work)}", *log.read_text().splitlines()[-20:], sep="\n")
        for step, file in zip(steps, files, strict=True):
            if file.exists():
                print(f"--- {step.section}\n{step.commands}\n{file.read_text()}", flush=True)
    return [file.read_text() for file in files]


def check_facts(expected: Expected, steps: list[Step], outputs: list[str]) -> None:
    for section, patterns in expected.items():
        output = "".join(output for step, output in zip(steps, outputs, strict=True) if step.section == section)
        for pattern, minimum in patterns:
            found = len(re.findall(pattern, output, re.MULTILINE))
            if found < minimum:
                raise CheckError(f"{section}: {found} lines match `{pattern}`, expected at least {minimum}")


def check_samples(text: str, steps: list[Step], outputs: list[str]) -> None:
    """Checks that the tables in the sample output have the columns that narun prints."""
    for step, output in zip(steps, outputs, strict=True):
        if step.sample is None:
            continue
        shown, printed = ([line.split() for line in TABLE_HEADER.findall(one)] for one in (text[step.sample], output))
        if shown != printed:
            raise CheckError(f"{step.section}: the sample has columns {shown}, narun prints {printed}; use --update")


def with_new_samples(text: str, steps: list[Step], outputs: list[str]) -> str:
    for step, output in reversed(list(zip(steps, outputs, strict=True))):
        if step.sample is not None:
            text = text[: step.sample.start] + output + text[step.sample.stop :]
    return text


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("narun", type=Path, help="path of the narun binary")
    parser.add_argument("--part", type=int, choices=PARTS, default=1, help="the part of the tutorial")
    parser.add_argument("--update", action="store_true", help="replace the tutorial's sample output with this run's")
    arguments = parser.parse_args()
    narun: Path = arguments.narun.resolve()
    if not narun.is_file() or not os.access(narun, os.X_OK):
        parser.error(f"`{narun}` is not an executable file")

    # Exit through the `finally` blocks, which stop the cluster.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _frame: sys.exit(128 + received))
    adopt_orphans()

    name, expected = PARTS[arguments.part]
    tutorial = REPOSITORY / "docs" / name
    text = tutorial.read_text()
    steps = parse(text)
    try:
        with tempfile.TemporaryDirectory(prefix="narun-") as root:
            if expected is APP:
                # Under root, the shop runs as another user, which must reach its working directories.
                os.chmod(root, 0o711)
            outputs = run(steps, narun, Path(root))
        check_facts(expected, steps, outputs)
        if arguments.update:
            tutorial.write_text(with_new_samples(text, steps, outputs))
        else:
            check_samples(text, steps, outputs)
    except CheckError as error:
        sys.exit(f"check-tutorial: {error}")
    print(f"check-tutorial: all {len(steps)} blocks passed")


if __name__ == "__main__":
    main()
