"""Compares the values of the two sides with each other, and the known differences with the guide."""

import re
import textwrap
from collections.abc import Iterator, Sequence

from .known import KnownDifference
from .observer import REFUSED, Value

GUIDE = "docs/reference/compose.md"
SECTION = "Differences from Docker"
MISSING = Value("(missing)", is_observed=False)


def project_of(key: str) -> str:
    return key.partition("/")[0]


def differences(docker: dict[str, Value], narun: dict[str, Value]) -> list[str]:
    """The keys that differ. A project that narun refuses is one difference."""
    refused = {project_of(key) for key, value in narun.items() if value.text == REFUSED}
    compared = [key for key in docker if key in narun or project_of(key) not in refused]
    return [key for key in compared if docker[key].text != narun.get(key, MISSING).text]


def failures(docker: dict[str, Value], narun: dict[str, Value], known: Sequence[KnownDifference]) -> Iterator[str]:
    different = differences(docker, narun)
    expected = {key: text for entry in known for key, text in entry.narun.items()}
    for key, value in docker.items():
        # Otherwise a broken project could pass by failing on both sides.
        if not value.is_observed:
            yield f"`{key}` cannot be observed in Docker\n{describe('docker', value)}"
        elif key in different and expected.get(key) != (ours := narun.get(key, MISSING)).text:
            lines = [f"`{key}` differs", describe("docker", value), describe("narun", ours)]
            yield "\n".join([*lines, describe("known", Value(expected[key]))] if key in expected else lines)
    tested = set(map(project_of, docker))
    for key in expected:
        if project_of(key) in tested and key not in different:
            yield f"`{key}` is a known difference, but does not occur"


def invalid_entries(known: Sequence[KnownDifference], guide: str, projects: list[str]) -> Iterator[str]:
    section = re.search(rf"^#+ {SECTION}\n(.*?)(?=^#|\Z)", guide, re.MULTILINE | re.DOTALL)
    rows = [line for line in section[1].splitlines() if line.startswith("|")] if section else []
    for entry in known:
        count = sum(entry.row in row for row in rows)
        if count != 1:
            yield f'`{entry.row}` is in {count} rows of "{SECTION}" in {GUIDE}, expected 1'
        if not entry.narun:
            yield f"the known difference `{entry.row}` names no observation"
        for key in entry.narun:
            if project_of(key) not in projects:
                yield f"the known difference `{key}` names no project"


def describe(label: str, value: Value) -> str:
    lines = (value.text or "(empty)").splitlines() + [f"> {line}" for line in value.messages.splitlines()]
    return f"  {label:8}" + textwrap.indent("\n".join(lines), " " * 10).lstrip(" ")
