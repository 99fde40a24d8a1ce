"""Runs small Compose projects in Docker and in narun, and compares what their containers observe. Needs root."""

import argparse
import contextlib
import os
import signal
import sys
from pathlib import Path

from chaos.isolation import STOP_SIGNALS
from chaos.system import SetupError, wait_until

from . import comparison, worker
from .isolation import isolated
from .known import KNOWN
from .observer import Value
from .programs import REPOSITORY
from .project import Project, project_names


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="tests/compose/run",
        description=__doc__,
        epilog="NARUN_BIN names the binary [default: target/debug/narun]. The exit code is 1 after a failure, and 2 if "
        "the test cannot run.",
    )
    parser.add_argument(
        "--only", action="append", choices=project_names(), metavar="NAME", help="run this project; can be repeated"
    )
    parser.add_argument("--side", choices=worker.SIDES, help="run only this side, and print its values")
    return parser.parse_args()


def can_run(project: Project) -> bool:
    missing = [path for path in project.requires if not Path(path).exists()]
    if missing:
        print(f"note: `{project.name}` is skipped, because `{missing[0]}` does not exist", file=sys.stderr)
    return not missing


def observe(sides: list[str], projects: list[str]) -> list[dict[str, Value]]:
    """Runs the sides at the same time."""
    received: list[int] = []
    for number in STOP_SIGNALS:
        signal.signal(number, lambda number, _: received.append(number))
    with contextlib.ExitStack() as cleanup:
        program = [sys.executable, "-B", "-u", "-m", worker.__name__]
        workers = [cleanup.enter_context(isolated([*program, side, *projects])) for side in sides]

        def is_over() -> bool:
            codes = [each.process.poll() for each in workers]
            return bool(received) or any(codes) or None not in codes

        wait_until(is_over, float("inf"))
        if received:
            sys.exit(128 + received[0])
        for side, each in zip(sides, workers, strict=True):
            if each.process.returncode:
                raise SetupError(f"the side `{side}` cannot run")
        values = [worker.read_values(each.directory) for each in workers]
    return values


def main() -> int:
    arguments = parse_arguments()
    if os.geteuid() != 0:
        raise SetupError("the test needs root")
    projects = [name for name in dict.fromkeys(arguments.only or project_names()) if can_run(Project.read(name))]
    if arguments.side:
        [values] = observe([arguments.side], projects)
        for key, value in values.items():
            print(f"{key}\n{comparison.describe(arguments.side, value)}")
        return 0 if all(value.is_observed for value in values.values()) else 1
    docker, narun = observe(["docker", "narun"], projects)
    failures = [
        *comparison.failures(docker, narun, KNOWN),
        *comparison.invalid_entries(KNOWN, (REPOSITORY / comparison.GUIDE).read_text(), project_names()),
    ]
    for failure in failures:
        print(f"FAILED: {failure}")
    different = comparison.differences(docker, narun)
    print(f"{len(projects)} projects, {len(docker)} observations, {len(different)} differ, {len(failures)} failures")
    return 1 if failures else 0


try:
    sys.exit(main())
except SetupError as error:
    print(f"compose: {error}", file=sys.stderr)
    sys.exit(2)
