"""Checks of the requests that the clients have sent during a step."""

import time
from collections.abc import Iterator

from ..clients import Request, summarize
from ..world import World

# The promised 30 s, and the time in which the monitor queries every node.
OUTAGE_SECONDS = 36
INGRESS_SECONDS = 25
# Failures that are further apart belong to different outages.
GAP_SECONDS = 4


def outages(requests: list[Request]) -> Iterator[list[Request]]:
    """Groups the failed requests."""
    outage: list[Request] = []
    for request in requests:
        if request.error:
            if outage and request.start - outage[-1].start > GAP_SECONDS:
                yield outage
                outage = []
            outage.append(request)
    if outage:
        yield outage


def check_requests(world: World) -> None:
    """Judges the requests that have ended since the last check, unless they began while failures were permitted."""
    requests = [r for r in world.clients.since(world.expected.calm_since) if r.end and not r.is_judged]
    for request in requests:
        request.is_judged = True
    failures = [request for request in requests if request.error]
    if check_restarts(world):
        failures = [request for request in failures if "error" not in request.page]
    for host in world.step.changed_hosts:
        own = [request for request in failures if request.host is host]
        failures = [request for request in failures if request.host is not host]
        symptom = f"{host} passed its health check while it started or stopped, and failed: {summarize(own)}"
        world.check("ingress", symptom if own else None)
    replicas = min(world.step.replicas, world.count_replicas())
    symptom = f"with replicas={replicas}, {len(failures)} of {len(requests)} requests failed: {summarize(failures)}"
    world.check("requests", symptom if failures else None)


def check_restarts(world: World) -> bool:
    """Returns whether the database has restarted, which then explains the errors of queries."""
    starts = world.evidence("database")
    restarts = len([start for start in starts if start["time"] > world.step.start])
    world.check("restarts", "the database has restarted" if restarts else None)
    return restarts > 0


def check_outages(world: World) -> None:
    for outage in outages(world.clients.since(world.step.start)):
        start, end = outage[0].start, outage[-1].start
        if end - start < OUTAGE_SECONDS:
            continue
        windows = [
            world.monitor.between(at, at + OUTAGE_SECONDS) for at in range(int(start), int(end) - OUTAGE_SECONDS)
        ]
        is_unreported = any(
            len(samples) > OUTAGE_SECONDS / 3 and not any(problem.explains_outage for s in samples for problem in s)
            for samples in windows
        )
        symptom = f"requests failed for {end - start:.0f} s without a problem in `status`: {summarize(outage)}"
        world.check("outages", symptom if is_unreported else None)


def check_ingress(world: World) -> None:
    """Runs at the end of a fault."""
    now = time.time()
    requests = [request for request in world.clients.since(now - INGRESS_SECONDS) if request.end]
    # A host without a fault fails every request too if the database is on the other side of a partition.
    unharmed = [request for request in requests if request.host not in world.step.victims]
    is_general = bool(unharmed) and all(request.error for request in unharmed)
    for host in set(world.step.victims):
        if not host.is_ingress or now - world.step.start < INGRESS_SECONDS:
            continue
        own = [request for request in requests if request.host is host]
        others_serve = sum(request.succeeded for request in requests if request.host is not host) > len(own) / 4
        fails_alone = others_serve and not is_general and own and all(request.error for request in own)
        symptom = None
        if now - world.clients.silent_since.get(host, now) > INGRESS_SECONDS:
            symptom = f"{host} accepts connections and does not respond"
        elif host in world.clients.healthy and fails_alone:
            symptom = f"{host} passes its health check and fails every request: {summarize(own)}"
        world.check("ingress", symptom)


def needs_observation(world: World) -> bool:
    """Whether a fault has symptoms that the checks above would judge if they lasted."""
    now = time.time()
    if any(host in world.clients.silent_since for host in world.step.victims):
        return True
    requests = [request for request in world.clients.since(now - 30) if request.kind != "slow write"]
    troubled = [r for r in requests if (r.error and (r.end or 0) > now - 3) or (not r.end and r.start < now - 3)]
    is_reported = any(problem.explains_outage for problem in world.monitor.recent())
    return any(not is_reported or request.host in world.step.victims for request in troubled)
