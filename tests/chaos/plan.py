"""What a seed chooses. A step depends only on the seed and its number, not on what happened before."""

from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from random import Random

from .faults import FAULTS
from .operations import OPERATIONS
from .settings import Settings

# The share of the operations and of the faults that a cluster uses. With fewer kinds, each meets the others more often.
SHARE = 0.5
FAULT_PROBABILITY = 0.5
SECOND_FAULT_PROBABILITY = 0.25
# The next cluster is the one of so many whose first steps have the most operations and faults that have not run yet.
CANDIDATES = 200
FIRST_STEPS = (1, 2, 3)


@dataclass(frozen=True)
class PlannedStep:
    operations: tuple[str, ...]
    faults: tuple[str, ...] = ()

    def __str__(self) -> str:
        operations = ", ".join(self.operations) or "no operation"
        return f"{operations} during {' and '.join(self.faults)}" if self.faults else operations


class Plan:
    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.settings = Settings.draw(self.random("settings"))
        # A new kind of operation or fault does not change whether a seed uses the others.
        self.operations = [name for name in OPERATIONS if name == "deploy" or self.random(name).random() < SHARE]
        self.faults = [name for name in FAULTS if name == "reboot" or self.random(name).random() < SHARE]
        if not self.settings.asset_bytes and "broken-build" in self.operations:
            self.operations.remove("broken-build")
        if self.settings.starts_on_release:
            # Without `sharedSecrets`, which 0.13.0 lacks, a new value restarts the database.
            changes_secrets = ("change-secret", "wrong-key", "wrong-password", "rotate-secret")
            self.operations = [name for name in self.operations if name not in changes_secrets]

    def random(self, *purpose: object) -> Random:
        return Random(repr((self.seed, *purpose)))

    def successor(self, uncovered: AbstractSet[str]) -> "Plan":
        random = self.random("next")
        candidates = [Plan(random.randrange(1_000_000)) for _ in range(CANDIDATES)]
        return max(candidates, key=lambda plan: plan.novelty(uncovered))

    def novelty(self, uncovered: AbstractSet[str]) -> float:
        """Earlier steps count more, because a known failure can end the cluster."""
        found: dict[str, float] = {}
        for number in reversed(FIRST_STEPS):
            step = self.step(number)
            names = {f"operation {name}" for name in step.operations} | {f"fault {name}" for name in step.faults}
            found |= dict.fromkeys(names & uncovered, 1 / number)
        return sum(found.values())

    def step(self, number: int) -> PlannedStep:
        if number == 1 and self.settings.starts_on_release:
            return PlannedStep(("upgrade",))
        random = self.random("step", number)
        if random.random() >= FAULT_PROBABILITY:
            return PlannedStep(draw(random, self.operations, 1))
        faults = [random.choice(self.faults)]
        is_brief = FAULTS[faults[0]].seconds is not None
        if not is_brief and random.random() < SECOND_FAULT_PROBABILITY:
            faults.append(random.choice([name for name in self.faults if FAULTS[name].seconds is not None]))
        combinable = [name for name in self.operations if not OPERATIONS[name].runs_alone]
        count = random.choice((0, 1) if is_brief else (0, 1, 2, 2))
        return PlannedStep(draw(random, combinable, count), tuple(faults))


def draw(random: Random, names: list[str], count: int) -> tuple[str, ...]:
    return tuple(random.choices(names, [OPERATIONS[name].weight for name in names], k=count))
