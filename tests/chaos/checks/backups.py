"""Checks of the snapshots in the buckets."""

import re
import shutil
import time
from pathlib import Path
from typing import Any

from ..app import SNAPSHOT_SECONDS
from ..system import wait_until
from ..timeline import parse_time
from ..world import World
from .rows import overlaps

PROBLEM_SECONDS = 35
# The check looks for this many of the last rows before a snapshot. A page boundary of the WAL may split one of them.
LAST_ROWS = 3


def check_backups(world: World) -> None:
    """Reads the oldest snapshot that the cluster lists, and the newest ones that each bucket lists."""
    names = world.expected.checkout.names
    volume = f"{names.database_instance}/{names.volume}"
    for bucket in world.buckets:
        world.narun("backup-target", "check", bucket)
        stored = [entry for entry in stored_in(world, bucket) if entry["volume"] == volume]
        snapshots = {entry["id"]: entry for entry in [*listed(world, bucket)[:1], *stored[-3:]]}
        for snapshot in snapshots.values():
            symptom = defect(world, bucket, snapshot)
            world.check("backups", symptom)
            if symptom:
                return


def listed(world: World, bucket: str) -> list[dict[str, Any]]:
    snapshots = world.query("volume", "snapshots", "list", world.expected.checkout.names.database_instance) or []
    return [snapshot for snapshot in snapshots if bucket in snapshot["targets"]]


def stored_in(world: World, bucket: str) -> list[dict[str, Any]]:
    return sorted(world.query("backup-target", "snapshots", bucket) or [], key=lambda entry: entry["taken_at"])


def defect(world: World, bucket: str, snapshot: dict[str, Any]) -> str | None:
    folder = world.directory / "extracted"
    shutil.rmtree(folder, ignore_errors=True)
    options = [*world.bucket_options(bucket), "--snapshot", snapshot["id"], "--to", folder]
    result = world.narun("backup-target", "extract", *options)
    if result.succeeded:
        return outdated_content(world, folder, snapshot)

    def is_deleted_or_reported() -> bool:
        is_reported = any(problem.kind in ("volume", "backup") for problem in world.monitor.recent())
        return is_reported or all(entry["id"] != snapshot["id"] for entry in listed(world, bucket))

    if wait_until(is_deleted_or_reported, PROBLEM_SECONDS):
        return None
    return f"a listed snapshot cannot be read, and `status` has no problem: {result.error}"


def outdated_content(world: World, folder: Path, snapshot: dict[str, Any]) -> str | None:
    """Searches PostgreSQL's files for the last rows that were acknowledged before the snapshot."""
    taken_at, losses = parse_time(snapshot["taken_at"]), world.expected.losses
    rows = dict(world.clients.rows)
    earlier = [row for row, request in rows.items() if not overlaps(request, taken_at, float("inf"))]
    last = {row for row in earlier[-LAST_ROWS:] if not any(overlaps(rows[row], *loss) for loss in losses)}
    if len(last) < LAST_ROWS:
        return None
    pattern = re.compile("|".join(last).encode())
    if any(pattern.search(path.read_bytes()) for path in folder.rglob("*") if path.is_file()):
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
