#!/usr/bin/env python3
"""Checks the links and the size of the manual and the changelog, and that each guarantee names an existing test.

Unit tests parse the manual's commands (src/cli/syntax/manual.rs) and its YAML examples (src/spec/tests/examples.rs).
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

# As `wc -w` counts them.
MANUAL_WORDS_MAX = 75_000
RELEASE_WORDS_MAX = 1_500

CODE = re.compile(r"^ *```.*?^ *```", re.MULTILINE | re.DOTALL)


def git(*words: str) -> list[str]:
    return subprocess.run(["git", "-C", ROOT, *words], capture_output=True, text=True, check=True).stdout.splitlines()


def prose(page: Path) -> str:
    return CODE.sub("", page.read_text())


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def links(page: Path) -> Iterator[tuple[Path, str]]:
    for link in re.findall(r"\]\((?!https?:)([^)\s]+)\)", prose(page)):
        path, _, anchor = link.partition("#")
        yield (page.parent / path).resolve() if path else page, anchor


def broken_links(pages: list[Path]) -> Iterator[str]:
    for page in pages:
        for target, anchor in links(page):
            if not target.exists() or (anchor and anchor not in anchors(target)):
                yield f"{page.relative_to(ROOT)}: broken link to `{target.name}#{anchor}`"


def unlisted(manual: list[Path]) -> Iterator[str]:
    index = ROOT / "docs/README.md"
    for page in sorted({*manual} - {index, *(target for target, _ in links(index))}):
        yield f"{page.relative_to(ROOT)} is not in the index"


def excess_words(manual: list[Path]) -> Iterator[str]:
    if (count := sum(len(page.read_text().split()) for page in manual)) >= MANUAL_WORDS_MAX:
        yield f"the manual has {count} words, expected under {MANUAL_WORDS_MAX}"
    for release in (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1:]:
        if len(words := release.split()) >= RELEASE_WORDS_MAX:
            yield f"the changelog of {words[0]} has {len(words)} words, expected under {RELEASE_WORDS_MAX}"


def untested_guarantees() -> Iterator[str]:
    text = (ROOT / "docs/concepts/guarantees.md").read_text()
    tests = re.compile(r"(?<=[( ])`([a-z]+(?:_[a-z]+){3,})`(?=[,)])")
    for promise in re.findall(r"^- \*\*.*(?:\n  .*)*", text, re.MULTILINE):
        if not tests.search(promise):
            yield f"a guarantee names no test: {promise.splitlines()[0]}"
    names = set(tests.findall(text))
    existing = git("grep", "-ohwE", "|".join(names), "--", "*.rs")
    yield from (f"a guarantee names `{name}`, which is no test" for name in sorted(names - {*existing}))


def main() -> int:
    # The links of the template are relative to the page that it becomes.
    pages = [ROOT / name for name in git("ls-files", "*.md", ":!benches/template.md")]
    manual = [page for page in pages if page.is_relative_to(ROOT / "docs")]
    errors = [*broken_links(pages), *unlisted(manual), *excess_words(manual), *untested_guarantees()]
    print("\n".join(errors) or f"checked {len(pages)} pages")
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
