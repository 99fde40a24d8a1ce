"""How a known failure is recognized."""

import re
from dataclasses import dataclass

from .world import Finding

# Matches every operation or fault, and also a step without one.
ANY = ".*"


@dataclass(frozen=True)
class Match:
    """All strings except `check` are regular expressions for a whole text."""

    check: str
    symptom: str
    # One of the step's operations and one of its faults must match. The default requires that the step has none.
    operation: str = ""
    fault: str = ""
    second_fault: str = ANY
    # Whether the cluster remains usable. Otherwise the run continues with a new one.
    is_transient: bool = False

    def covers(self, finding: Finding) -> bool:
        return bool(
            finding.check == self.check
            and re.fullmatch(self.symptom, finding.symptom)
            and matches_one(self.operation, finding.operations)
            and matches_one(self.fault, finding.faults)
            and matches_one(self.second_fault, finding.faults)
        )


class KnownFailure:
    def __init__(self, name: str, description: str, *matches: Match, repeat: str | None) -> None:
        """`repeat` has the arguments of `tests/chaos/run` that find the failure, unless it is a rare race."""
        self.name = name
        self.description = description
        self.matches = matches
        self.repeat = repeat


def matches_one(pattern: str, names: tuple[str, ...]) -> bool:
    return any(re.fullmatch(pattern, name) for name in names or [""])
