"""The program that runs in the namespaces of a side. Its arguments are the side, the projects and its directory."""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from pathlib import Path

from chaos.system import SetupError

from . import host, images
from .docker import Docker
from .narun import Narun
from .observer import Observer, Value
from .project import Project
from .side import Side

SIDES: dict[str, type[Side]] = {"docker": Docker, "narun": Narun}
# Projects mostly wait for timers, so a few at once do not overload two cores.
CONCURRENT_PROJECTS = 3
VALUES_FILE = "values.json"


def read_values(directory: Path) -> dict[str, Value]:
    return {key: Value(**fields) for key, fields in json.loads((directory / VALUES_FILE).read_text()).items()}


def observe_side(name: str, projects: list[str], directory: Path) -> None:
    host.set_up()
    side = SIDES[name](directory)
    print(f"{name}: {side.start()}", file=sys.stderr)
    for archive in images.build(directory):
        side.load_image(archive)

    def observe(project: str) -> dict[str, Value]:
        start = time.monotonic()
        values = Observer(side, Project.read(project)).run()
        sys.stderr.write(f"{name}: {project}, {time.monotonic() - start:.0f} s\n")
        return values

    with ThreadPoolExecutor(CONCURRENT_PROJECTS) as pool:
        values = {key: asdict(value) for found in pool.map(observe, projects) for key, value in found.items()}
    (directory / VALUES_FILE).write_text(json.dumps(values))


if __name__ == "__main__":
    try:
        observe_side(sys.argv[1], sys.argv[2:-1], Path(sys.argv[-1]))
    except SetupError as error:
        sys.exit(f"{sys.argv[1]}: {error}")
