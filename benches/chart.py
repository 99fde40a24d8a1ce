"""Draws the main ratios as an SVG bar chart with a logarithmic axis."""

import math
from html import escape
from typing import NamedTuple

WIDTH, ROW, TOP, MARGIN = 800, 26, 44, 16
# The columns of the labels and the peers, and the range of the bars. Each bar needs space for its number.
PEER_X, BARS_LEFT, BARS_RIGHT = 310, 450, 735
# The chart has its own background, because an image cannot know the theme of the page that shows it.
STYLE = """
text { font: 13px system-ui, sans-serif; fill: #1f2328 }
.back { fill: #ffffff; stroke: #d1d9e0 } .axis { stroke: #59636e } .note { fill: #59636e }
.better { fill: #0969da } .worse { fill: #bc4c00 }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc } .back { fill: #0d1117; stroke: #3d444d } .axis { stroke: #9198a1 } .note { fill: #9198a1 }
  .better { fill: #4493f8 } .worse { fill: #f0883e }
}
"""


class Bar(NamedTuple):
    label: str
    peer: str
    # How many times better narun is. It is below 1 if the peer is better.
    advantage: float


def text(x: float, y: float, content: str, anchor: str = "start", kind: str = "") -> str:
    style = f' class="{kind}"' if kind else ""
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}"{style}>{escape(content)}</text>'


def draw(bars: list[Bar]) -> str:
    logs = [math.log10(bar.advantage) for bar in bars]
    low, high = min([-0.3, *logs]), max([1, *logs])
    scale = (BARS_RIGHT - BARS_LEFT) / (high - low)
    axis, height = BARS_LEFT - low * scale, TOP + ROW * len(bars) + MARGIN
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}">',
        "<title>How many times better or worse narun is than each peer</title>",
        f"<style>{STYLE}</style>",
        f'<rect class="back" x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="6"/>',
        text(MARGIN, TOP - 16, "Measurement", kind="note"),
        text(PEER_X, TOP - 16, "Peer", kind="note"),
        text(axis - 8, TOP - 16, "← worse", "end", "note"),
        text(axis + 8, TOP - 16, "narun is better → (log scale)", kind="note"),
    ]
    for row, bar in enumerate(sorted(bars, key=lambda bar: -bar.advantage)):
        y, end = TOP + ROW * row, axis + math.log10(bar.advantage) * scale
        kind, anchor, gap = ("better", "start", 6) if bar.advantage >= 1 else ("worse", "end", -6)
        factor = max(bar.advantage, 1 / bar.advantage)
        parts += [
            text(MARGIN, y + 17, bar.label),
            text(PEER_X, y + 17, bar.peer, kind="note"),
            f'<rect class="{kind}" x="{min(axis, end):.1f}" y="{y + 4}" width="{abs(end - axis):.1f}" height="17"/>',
            text(end + gap, y + 17, f"{factor:,.{0 if factor >= 10 else 1}f}×", anchor),
        ]
    parts.append(f'<path class="axis" d="M{axis:.1f} {TOP - 4}V{height - MARGIN + 4}"/>')
    return "\n".join([*parts, "</svg>\n"])
