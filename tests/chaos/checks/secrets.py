"""Searches for the app's secrets in what narun stores and sends."""

import contextlib
import json
from collections.abc import Iterator

from ..app import STAGING_KEY
from ..programs import DATABASE_PASSWORD
from ..world import World

# Every value of each secret starts with one of these.
PREFIXES = {
    "the staging key": [STAGING_KEY],
    "a secret of the app": ["valid-key-", "valid-rotated-", DATABASE_PASSWORD],
}
# Larger files are binaries, assets and parts of the database.
FILE_BYTES_MAX = 4_000_000


def check_secrets(world: World) -> None:
    """Reports each kind of secret once for each cluster."""
    leaks: dict[str, set[str]] = {}
    for place, content in contents(world):
        for secret, prefixes in PREFIXES.items():
            if any(prefix.encode() in content for prefix in prefixes):
                leaks.setdefault(secret, set()).add(place)
    new = [secret for secret in leaks if secret not in world.expected.reported_leaks]
    world.expected.reported_leaks.update(new)
    for secret in new:
        world.check("secrets", f"{secret} is in plain text in {', '.join(sorted(leaks[secret]))}")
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
