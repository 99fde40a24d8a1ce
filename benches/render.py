"""Writes the benchmarks page and its chart from template.md and the results.

The template has these placeholders:

    {{KEY}}                  narun's figure
    {{KEY vs PEER}}          three table cells: narun's figure, the peer's figure, and their ratio
    {{KEY vs PEER: LABEL}}   the same, and a bar in the chart
    {{KEY to BASELINE}}      the same cells for a lower bound, which does not count as a loss
    {{losses}}               the table rows in which a peer is better
    {{peers}} {{version}} {{commit}} {{profile}} {{machine}}
"""

import json
import re
import sys
from dataclasses import dataclass
from pathlib import Path

import chart

TEMPLATE = Path(__file__).with_name("template.md")
PLACEHOLDER = re.compile(r"\{\{(?P<key>[\w.]+)(?: (?P<relation>vs|to) (?P<other>[^:}]+)(?:: (?P<label>[^}]+))?)?\}\}")
MISSING = "not measured"
# For each unit, its multiples from the largest to the smallest.
MULTIPLES: dict[str, list[tuple[float, str]]] = {
    "s": [(1, " s"), (1e-3, " ms"), (1e-6, " µs")],
    "B": [(2**30, " GiB"), (2**20, " MiB"), (2**10, " KiB")],
    "B/s": [(1, " B/s")],
    "/s": [(1, "/s")],
    "%": [(1, "%")],
    "": [(1, "")],
}


def number(value: float, digits: int = 3) -> str:
    """Rounds to significant digits, but never rounds the integer part."""
    if isinstance(value, int) or abs(value) >= 10 ** (digits - 1):
        return f"{value:,.0f}"
    exponent = int(f"{value:.{digits - 1}e}".split("e")[1])
    return f"{value:.{max(0, digits - 1 - exponent)}f}"


@dataclass(frozen=True)
class Figure:
    value: float
    unit: str

    def __str__(self) -> str:
        multiples = MULTIPLES[self.unit]
        factor, suffix = next((it for it in multiples if abs(self.value) >= it[0]), multiples[-1])
        return number(self.value if factor == 1 else self.value / factor) + suffix


def contexts(results: Path) -> dict[str, dict[str, str]]:
    """The binary and the machine of each section, in the order of measurement."""
    files = sorted(results.glob("*.jsonl"), key=lambda file: file.stat().st_mtime)
    return {file.stem: json.loads(file.read_text().splitlines()[0]) for file in files}


def is_same_run(one: dict[str, str], other: dict[str, str]) -> bool:
    return all(one[key] == other[key] for key in ("binary", "machine"))


class Page:
    def __init__(self, results: Path) -> None:
        found = contexts(results)
        if not found:
            sys.exit(f"{results} has no results")
        first = next(iter(found))
        if others := [name for name, context in found.items() if not is_same_run(context, found[first])]:
            sys.exit(f"`{first}` and `{others[0]}` in {results} are results of different binaries or machines")
        rows = [json.loads(line) for name in found for line in (results / f"{name}.jsonl").read_text().splitlines()]
        self.figures = {(it["key"], it["who"]): Figure(it["value"], it["unit"]) for it in rows if "key" in it}
        peers = sorted({f"{it['peer']} {it['version']}" for it in rows if "peer" in it}, key=str.lower)
        self.texts = found[first] | {"peers": ", ".join(peers), "losses": "{{losses}}"}
        self.missing: list[str] = []
        self.losses: list[str] = []
        self.bars: list[chart.Bar] = []

    def figure(self, key: str, who: str) -> Figure | None:
        if (key, who) not in self.figures:
            self.missing.append(f"{key} ({who})")
        return self.figures.get((key, who))

    def fill(self, placeholder: re.Match[str]) -> str:
        key, other = placeholder["key"], placeholder["other"]
        if key in self.texts:
            return self.texts[key]
        own = self.figure(key, "narun")
        if not other:
            return str(own or MISSING)
        theirs = self.figure(key, other)
        cells = f"{own or MISSING} | {other}: {theirs or MISSING} |"
        if not own or not theirs or min(own.value, theirs.value) <= 0:
            return cells
        ratio = own.value / theirs.value
        advantage = ratio if own.unit == "/s" else 1 / ratio
        if placeholder["label"]:
            self.bars.append(chart.Bar(placeholder["label"], other, advantage))
        if placeholder["relation"] == "to" or advantage >= 1:
            return f"{cells} {number(ratio, 2)}"
        self.losses.append(f"{placeholder.string[: placeholder.start()]}{cells} {number(ratio, 2)} |")
        return f"{cells} **{number(ratio, 2)}**"

    def text(self) -> str:
        lines = [PLACEHOLDER.sub(self.fill, line) for line in TEMPLATE.read_text().split("\n")]
        return "\n".join(lines).replace("{{losses}}", "\n".join(self.losses) or "| None | | | |")


def write(results: Path, target: Path) -> bool:
    """Writes the page and, beside it, the chart. Returns whether the page has every figure."""
    page = Page(results)
    target.write_text(page.text())
    target.with_suffix(".svg").write_text(chart.draw(page.bars))
    print(f"wrote {target}")
    if page.missing:
        print(f"{MISSING}: {', '.join(dict.fromkeys(page.missing))}", file=sys.stderr)
    return not page.missing
