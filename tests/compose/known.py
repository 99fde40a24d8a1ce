"""The differences from Docker that the Compose guide documents. Any other difference fails the test.

An entry fails the test too if one of its differences no longer occurs, or if the guide does not have its row.
"""

from dataclasses import dataclass


@dataclass(frozen=True)
class KnownDifference:
    # A phrase from exactly one row of the table in the guide's section "Differences from Docker".
    row: str
    # The text that narun yields for each observation that differs, such as `{"lifecycle/layer@restart": "restart"}`.
    narun: dict[str, str]


KNOWN: tuple[KnownDifference, ...] = ()
