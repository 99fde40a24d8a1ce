"""Checks of the snapshots in the buckets."""

import shutil
import time
from pathlib import Path
from typing import Any

from ..app import SNAPSHOT_SECONDS
from ..cluster import Result
from ..system import wait_until
from ..timeline import parse_time
from ..world import World
from .rows import overlaps

PROBLEM_SECONDS = 35
# The check looks for this many of the last rows before a snapshot. A page boundary of the WAL may split one of them.
LAST_ROWS = 3

Snapshot = dict[str, Any]


def check_backups(world: World) -> None:
    """Restores the oldest and the newest snapshot that the cluster lists, and the newest that only a bucket lists."""
    names, folder = world.expected.checkout.names, world.directory / "restored"
    for bucket in world.buckets:
        world.narun("backup-target", "check", bucket)
    own = listed(world)
    readers: list[tuple[Snapshot, list[str | Path]]] = [
        (snapshot, ["volume", "restore", names.database_instance]) for snapshot in own[:1] + own[1:][-1:]
    ]
    bucket, volume = world.buckets[0], f"{names.database_instance}/{names.volume}"
    stored = [entry for entry in world.query("backup-target", "snapshots", bucket) or [] if entry["volume"] == volume]
    known_ids, oldest = {snapshot["id"] for snapshot in own + listed(world)}, own[0]["taken_at"] if own else ""
    if foreign := [entry for entry in stored if entry["id"] not in known_ids and entry["taken_at"] > oldest]:
        newest = max(foreign, key=lambda entry: parse_time(entry["taken_at"]))
        readers.append((newest, ["backup-target", "extract", *world.bucket_options(bucket)]))
    for snapshot, command in readers:
        shutil.rmtree(folder, ignore_errors=True)
        result = world.narun(*command, "--snapshot", snapshot["id"], "--to", folder)
        symptom = outdated_content(world, folder, snapshot) if result.succeeded else damage(world, snapshot, result)
        world.check("backups", symptom)
        if symptom:
            return


def listed(world: World) -> list[Snapshot]:
    return world.query("volume", "snapshots", "list", world.expected.checkout.names.database_instance) or []


def damage(world: World, snapshot: Snapshot, result: Result) -> str | None:
    """Judges a failed restore. Retention may have deleted the snapshot meanwhile."""
    if all(entry["id"] != snapshot["id"] for entry in listed(world)):
        return None
    if wait_until(lambda: any(p.kind in ("volume", "backup") for p in world.monitor.recent()), PROBLEM_SECONDS):
        return None
    return f"a listed snapshot cannot be restored, and `status` has no problem: {result.error}"


def outdated_content(world: World, folder: Path, snapshot: Snapshot) -> str | None:
    """Searches PostgreSQL's files for the last rows that were acknowledged before the snapshot."""
    taken_at, losses = parse_time(snapshot["taken_at"]), world.expected.losses
    rows = dict(world.clients.rows)
    earlier = [row for row, request in rows.items() if not overlaps(request, taken_at, float("inf"))]
    last = {row for row in earlier[-LAST_ROWS:] if not any(overlaps(rows[row], *loss) for loss in losses)}
    if len(last) < LAST_ROWS:
        return None
    contents = (path.read_bytes() for path in folder.rglob("*") if path.is_file())
    if any(row.encode() in content for content in contents for row in last):
        return None
    return f"the snapshot {snapshot['id']} of node {snapshot['node']} lacks rows that were acknowledged before it"


def check_targets(world: World) -> None:
    """Runs at the end of a bucket's fault, while the hosts have none."""
    others = set(world.settings.backup_to) - world.step.broken_buckets
    if not others:
        return
    since = world.step.start + 5

    def starved() -> set[str]:
        snapshots = world.query("volume", "snapshots", "list") or []
        recent = [snapshot for snapshot in snapshots if parse_time(snapshot["taken_at"]) > since]
        served = {target for snapshot in recent for target in snapshot["targets"]}
        return others - served - ({"nodes"} if any(snapshot["holders"] for snapshot in recent) else set())

    is_served = wait_until(lambda: not starved(), 4 * SNAPSHOT_SECONDS)
    broken, seconds = min(world.step.broken_buckets), time.time() - since
    symptom = f"while `{broken}` fails, `{min(others)}` has had no snapshot for {seconds:.0f} s"
    world.check("targets", None if is_served else symptom)


def check_schedule(world: World) -> None:
    """Checks that scheduled snapshots continue once the cluster has recovered."""

    def has_snapshot() -> bool:
        scheduled = [entry for entry in listed(world) if entry["cause"] == "schedule"]
        return any(parse_time(entry["taken_at"]) > world.step.healed_at for entry in scheduled)

    is_running = wait_until(has_snapshot, 4 * SNAPSHOT_SECONDS)
    world.check("backups", None if is_running else "scheduled snapshots have stopped")
