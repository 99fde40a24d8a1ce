"""What happened to one cluster, in order."""

import time
from datetime import datetime

LINE_LENGTH = 260


class Timeline:
    def __init__(self) -> None:
        self.start = time.time()
        self.entries: list[tuple[float, str]] = []

    def add(self, text: str) -> None:
        self.entries.append((time.time(), text))

    def full(self) -> str:
        return "".join(f"{clock_time(at)} {at - self.start:6.1f}  {text}\n" for at, text in self.entries)

    def excerpt(self, since: float, lines: int) -> list[str]:
        """The first line of each entry, without the middle ones if there are too many."""
        shown = [
            f"{at - self.start:6.1f} s  {text.splitlines()[0][:LINE_LENGTH]}"
            for at, text in self.entries
            if at >= since
        ]
        if len(shown) > lines:
            shown[lines // 2 : -lines // 2] = ["   ..."]
        return shown


def clock_time(seconds: float) -> str:
    return time.strftime("%T", time.gmtime(seconds))


def parse_time(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()
