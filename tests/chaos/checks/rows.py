"""Checks that the database has every acknowledged row."""

import time

from ..clients import Request
from ..system import wait_until
from ..timeline import clock_time, parse_time
from ..world import World

# Each read may reach another instance of the database.
READS = 6
# The time of a snapshot is exact to within this margin.
MARGIN_SECONDS = 1
NOTIFICATION_SECONDS = 10
LISTED_MAX = 5


def check_rows(world: World) -> None:
    clients = world.clients
    acknowledged = dict(clients.rows)
    hosts = [host for host in clients.ingress_hosts() if host in clients.healthy and host in world.sound_hosts()]
    missing: dict[str, Request] = {}
    for attempt in range(READS):
        if not hosts or (rows := clients.read_rows(hosts[attempt % len(hosts)])) is None:
            return
        missing |= {row: request for row, request in acknowledged.items() if row not in rows}
    for row in missing:
        del clients.rows[row]
    lost = [r for r in missing.values() if not any(overlaps(r, start, end) for start, end in world.expected.losses)]
    if lost:
        lost = check_failovers(world, lost)
    for request in lost[:LISTED_MAX]:
        writer = f"{request.page['instance']} on {request.page['node']}"
        world.timeline.add(f"missing: the row of {clock_time(request.start)}, through {request.host} and {writer}")
    oldest = min(acknowledged.values(), key=lambda request: request.start, default=None)
    extent = "including the oldest" if oldest in lost else "but not the oldest"
    world.check("rows", f"{len(lost)} of {len(acknowledged)} rows are missing, {extent}" if lost else None)


def overlaps(request: Request, start: float, end: float) -> bool:
    return request.start <= end and (request.end or end) >= start - MARGIN_SECONDS


def check_failovers(world: World, lost: list[Request]) -> list[Request]:
    """Checks that each failover has announced its loss. Returns the rows that no failover explains."""
    for host in world.sound_hosts():
        world.monitor.collect_failovers(host)
    for failover in list(world.monitor.failovers.values()):
        taken_at, started_at = failover.snapshot_taken_at, parse_time(failover.started_at)
        interval = (parse_time(taken_at), started_at)
        if dropped := sum(overlaps(request, *interval) for request in lost):
            symptom = f"a failover has dropped {dropped} rows, and no notification has the time of its snapshot"
            world.check("rows", None if await_notice(world, taken_at[:19], started_at) else symptom)
            world.expected.losses.append(interval)
            lost = [request for request in lost if not overlaps(request, *interval)]
    return lost


def await_notice(world: World, text: str, since: float) -> bool:
    def is_received() -> bool:
        notices = [notice for notice in world.webhook.notices if parse_time(notice["timestamp"]) >= since]
        return any(notice["state"] != "resolved" and text in notice["message"] for notice in notices)

    return wait_until(is_received, NOTIFICATION_SECONDS)


def close_losses(world: World) -> None:
    """Ends the intervals of restores that had no certain end, now that the cluster is at rest."""
    world.expected.losses = [(start, min(end, time.time())) for start, end in world.expected.losses]
