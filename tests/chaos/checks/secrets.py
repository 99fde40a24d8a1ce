"""Searches for the app's secrets in what narun stores and sends."""

import contextlib
import json
import re
from collections.abc import Iterator

from ..world import World

SECRET = re.compile(rb"(valid|wrong)-(key|rotated|staging|password|database)\b")
# Larger files are binaries, assets and parts of the database.
FILE_BYTES_MAX = 4_000_000


def check_secrets(world: World) -> None:
    """Reports each kind of secret once for each cluster."""
    leaks: dict[str, set[str]] = {}
    for place, content in contents(world):
        for match in SECRET.finditer(content):
            leaks.setdefault("the staging key" if match[2] == b"staging" else "the app's secrets", set()).add(place)
    new = [secret for secret in leaks if secret not in world.expected.reported_leaks]
    world.expected.reported_leaks.update(new)
    for secret in new:
        world.check("secrets", f"{secret} in plain text: {', '.join(sorted(leaks[secret]))}")
    if not new:
        world.check("secrets", None)


def contents(world: World) -> Iterator[tuple[str, bytes]]:
    yield "notifications", json.dumps(world.webhook.notices).encode()
    for host in world.cluster.hosts:
        yield "the node's log", host.log.read_bytes()
        for folder in host.data.iterdir():
            # narun deletes files at any time.
            with contextlib.suppress(OSError):
                for path in [] if folder.name == "volumes" else [folder, *folder.rglob("*")]:
                    if path.is_file() and path.stat().st_size < FILE_BYTES_MAX:
                        yield folder.name, path.read_bytes()
