"""The faults of narun that the test finds and that are not fixed yet. Any other failure fails the run."""

import re
from collections.abc import Callable
from dataclasses import dataclass

from .settings import Settings
from .world import Finding


@dataclass(frozen=True)
class Match:
    check: str
    # A regular expression for the whole symptom.
    symptom: str
    # Regular expressions for an operation and for a fault of the step. An empty one matches a step that has none.
    operation: str = ""
    fault: str = ""
    settings: Callable[[Settings], object] = lambda _: True
    # Whether the cluster remains usable. Otherwise the run continues with a new one.
    is_transient: bool = False

    def covers(self, finding: Finding) -> bool:
        return bool(
            finding.check == self.check
            and re.fullmatch(self.symptom, finding.symptom)
            and any(re.fullmatch(self.operation, name) for name in finding.operations or [""])
            and any(re.fullmatch(self.fault, name) for name in finding.faults or [""])
            and self.settings(finding.settings)
        )


@dataclass(frozen=True)
class KnownFailure:
    name: str
    description: str
    # The arguments of `run` that have found it.
    seed: int
    steps: int
    matches: tuple[Match, ...]


KNOWN: tuple[KnownFailure, ...] = ()


def identify(finding: Finding) -> tuple[KnownFailure, Match] | None:
    return next(((known, match) for known in KNOWN for match in known.matches if match.covers(finding)), None)


def can_continue(findings: list[Finding]) -> bool:
    """Whether the cluster is still usable after these findings."""
    return all((known := identify(finding)) and known[1].is_transient for finding in findings)
