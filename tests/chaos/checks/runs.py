"""Checks of what must run once: the slots of the schedule, and migrations."""

import math
import time
from collections import Counter

from ..app import SLOT_SECONDS
from ..timeline import clock_time, parse_time
from ..world import World
from .recovery import persisting

# A slot may start 60 s late.
RECORD_SECONDS = 90


def check_slots(world: World) -> None:
    until = time.time() - SLOT_SECONDS
    first = math.ceil(world.expected.slots_since / SLOT_SECONDS) * SLOT_SECONDS
    if due := range(first, int(until), SLOT_SECONDS):
        world.check("slots", persisting(lambda: unaccounted(world, due), RECORD_SECONDS) or repeated(world))
        world.expected.slots_since = int(until)


def unaccounted(world: World, due: range) -> str | None:
    service = world.expected.checkout.names.service("schedule")
    history = world.query("cron", "history", service, "--limit", "1000") or []
    ran = {parse_time(entry["slot"]) for entry in world.evidence("slots") if entry["part"] == service}
    records = [
        (parse_time(record["scheduled_at"]), parse_time(record["last_scheduled_at"]), record["status"])
        for record in history
    ]
    for slot in due:
        status = next((status for first, last, status in records if first <= slot <= last), "absent")
        if slot not in ran and status in ("absent", "pending", "running", "success"):
            return f"the slot {clock_time(slot)} has not run, and its record is {status}"
        if slot in ran and status in ("absent", "skipped", "missed", "suspended", "caught-up"):
            return f"the slot {clock_time(slot)} has run, and its record is {status}"
    return None


def repeated(world: World) -> str | None:
    runs = Counter((entry["part"], entry["slot"]) for entry in world.evidence("slots"))
    return next((f"the slot {slot} has run {count} times" for (_, slot), count in runs.items() if count > 1), None)


def check_migrations(world: World) -> None:
    if not world.step.has_deployed:
        releases = [entry["release"] for entry in world.evidence("migrations") if entry["time"] > world.step.start]
        world.check("migrations", f"the migration of release {releases[0]} ran again" if releases else None)
