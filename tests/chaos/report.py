"""Prints failures as they occur, and the counts at the end."""

import json
import shutil
import textwrap
from collections import Counter
from collections.abc import Collection
from pathlib import Path

from .app import APP
from .checks import CHECKS
from .faults import FAULTS
from .known import identify
from .operations import OPERATIONS
from .world import World

TIMELINE_LINES = 30
STATE_COMMANDS = (("status",), ("app", "info", APP), ("volume", "transfers"), ("volume", "snapshots", "list"))
KINDS: dict[str, Collection[str]] = {"operation": OPERATIONS, "fault": FAULTS, "check": CHECKS}
HEADINGS = {
    "operation": "operations that had their intended outcome, or a known failure",
    "fault": "faults",
    "check": "checks that had something to check",
}


class Report:
    def __init__(self, logs: Path | None) -> None:
        self.logs = logs
        self.coverage: Counter[str] = Counter()
        self.known: Counter[str] = Counter()
        self.failures: list[str] = []
        self.clusters = 0
        self.steps = 0

    def add_step(self, world: World, seed: int) -> None:
        step = world.step
        self.steps += 1
        command = f"tests/chaos/run --seed {seed} --steps {step.number}"
        unknown = [finding for finding in step.findings if not identify(finding)]
        for finding in step.findings:
            if known := identify(finding):
                self.known[known[0].name] += 1
                # As long as this failure exists, it may keep the operation from having its intended outcome.
                self.coverage |= Counter(f"operation {name}" for name in step.operations if not step.faults)
                print(f"    known failure `{known[0].name}` (seed {seed}, step {step.number}): {finding.symptom[:200]}")
        for finding in unknown:
            self.failures.append(f"{command}  # {finding.check}: {finding.symptom[:200]}")
            print(f"\nFAILED: {CHECKS.get(finding.check, 'an error in the test')}\n  {finding.symptom}")
        if unknown:
            print(f"  repeat with: {command}")
            print(*(f"  {line}" for line in world.timeline.excerpt(step.start, TIMELINE_LINES)), "", sep="\n")

    def save_logs(self, world: World, seed: int) -> None:
        if not self.logs:
            return
        folder = self.logs / f"seed-{seed}"
        shutil.copytree(world.app.evidence, folder, dirs_exist_ok=True)
        (folder / "timeline").write_text(world.timeline.full())
        for log in world.directory.glob("*.log"):
            shutil.copy(log, folder)
        state = {" ".join(command): world.query(*command) for command in STATE_COMMANDS}
        (folder / "state.json").write_text(json.dumps(state, indent=2))
        for host in world.cluster.hosts:
            for log in host.data.glob("keeper*.log"):
                shutil.copy(log, folder / f"{host}-{log.name}")
        print(f"  logs: {folder}")

    def uncovered(self) -> list[str]:
        return [
            f"{kind} {name}" for kind, names in KINDS.items() for name in names if not self.coverage[f"{kind} {name}"]
        ]

    def print_summary(self) -> None:
        print(f"\n{self.steps} steps on {self.clusters} clusters")
        for kind, names in KINDS.items():
            print_counts(HEADINGS[kind], {name: self.coverage[f"{kind} {name}"] for name in names})
        print_counts("known failures", dict(sorted(self.known.items())))
        print(f"unknown failures: {len(self.failures)}", *self.failures, sep="\n  ")


def print_counts(heading: str, counts: dict[str, int]) -> None:
    text = ", ".join(f"{name}={count}" for name, count in counts.items()) or "none"
    print(textwrap.fill(f"{heading}: {text}", 120, subsequent_indent="  ", break_on_hyphens=False))
