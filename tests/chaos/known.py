"""The faults of narun that the test finds and that are not fixed yet. Any other failure fails the run.

Remove an entry with the fix of its fault. Keep each match so narrow that it cannot hide another fault.
"""

from .matching import KnownFailure, Match
from .world import Finding

KNOWN: tuple[KnownFailure, ...] = ()


def identify(finding: Finding) -> tuple[KnownFailure, Match] | None:
    return next(((known, match) for known in KNOWN for match in known.matches if match.covers(finding)), None)


def can_continue(findings: list[Finding]) -> bool:
    """Whether the cluster is still usable after these findings."""
    return all((known := identify(finding)) and known[1].is_transient for finding in findings)
