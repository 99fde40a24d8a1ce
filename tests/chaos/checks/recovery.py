"""Checks of the state in which a step leaves the cluster."""

import re
import time
from collections.abc import Callable

from ..app import APP, SLOT_SECONDS, Revision
from ..clients import summarize
from ..cluster import query
from ..monitor import Problem, problems_in
from ..world import STAYS_BEHIND, World

# After a fault, an instance may wait for a minute before its next start.
RECOVERY_SECONDS = 50
FAULT_RECOVERY_SECONDS = 150
VERSION_SECONDS = 25
PROBLEM_SECONDS = 100
# The app is stable once all requests have succeeded for this long.
CALM_SECONDS = 3
# These problems describe a failed deploy until the next one.
FAILED_DEPLOY_CODES = {"app-rolled-back", "update-rolled-back"}
# narun retries this only every 15 minutes.
SLOWLY_RETRIED_CODES = {"backup-prune-failed"}


def persisting(symptom: Callable[[], str | None], seconds: float) -> str | None:
    """Polls until there is no symptom. Returns the last one if the time expires."""
    deadline = time.monotonic() + seconds
    while (found := symptom()) and time.monotonic() < deadline:
        time.sleep(1)
    return found


def check_recovery(world: World) -> None:
    since = time.time()
    seconds = FAULT_RECOVERY_SECONDS if world.step.faults else RECOVERY_SECONDS
    symptom = persisting(lambda: unrest(world, since), seconds)
    problems = sorted({problem.code for problem in world.monitor.recent()})
    world.check("recovery", symptom and f"{symptom} (problems: {', '.join(problems) or 'none'})")


def unrest(world: World, since: float) -> str | None:
    """Why the cluster has not yet come to rest."""
    if symptom := failing_requests(world, since):
        return symptom
    if not world.cluster.is_whole():
        return "a node or the ledger is unavailable"
    for transfer in world.query("volume", "transfers") or []:
        if transfer["state"] not in ("done", "failed", "cancelled"):
            return f"the {transfer['kind']} of the volume is still {transfer['state']}"
    for host in world.cluster.hosts:
        if not (app := query(host, "app", "info", APP)):
            return f"{host} does not know the app"
        for part in app["parts"]:
            if part["state"] != "ready":
                return f"the part {part['name']} is {part['state']}: {part['reasons']}"
        if app["revision"]["outcome"] != "healthy":
            return f"the app's revision is {app['revision']['outcome']}"
    return failing_requests(world, since)


def failing_requests(world: World, since: float) -> str | None:
    now = time.time()
    requests = world.clients.since(now - 60)
    if failures := [request for request in requests if request.error and (request.end or now) > now - CALM_SECONDS]:
        return f"requests fail: {summarize(failures)}"
    last_failure = max((request.start for request in requests if request.error), default=0)
    if any(not request.end and request.start < max(since, last_failure) for request in requests):
        return "requests get no response"
    serving = {request.host for request in requests if request.succeeded and request.start > max(since, now - 10)}
    idle = [host.name for host in world.clients.ingress_hosts() if host not in serving]
    return f"no request succeeds through {', '.join(idle)}" if idle else None


def check_version(world: World) -> None:
    expected = world.expected

    def symptom() -> str | None:
        # A rollback may have followed after `narun up` had stopped waiting.
        if expected.has_failed_deploy and (app := world.query("app", "info", APP)):
            expected.behind.update(STAYS_BEHIND.findall(" ".join(app["revision"]["notes"])))
        differences = [(difference(world, candidate), candidate) for candidate in reversed(expected.candidates)]
        if matching := [candidate for found, candidate in differences if not found]:
            expected.candidates = matching[:1]
            return None
        return differences[0][0]

    found = persisting(symptom, VERSION_SECONDS)
    if found and world.step.deploy_errors:
        found += f", after `up` has failed with: {' / '.join(world.step.deploy_errors)}"
    world.check("version", found)


def difference(world: World, revision: Revision) -> str | None:
    """How what the parts have recently run differs from a revision."""
    now = time.time()
    seen = {
        "web": [request.page for request in world.clients.since(now - CALM_SECONDS) if request.page],
        "worker": [entry for entry in world.evidence("worker") if entry["time"] > now - 2],
        "schedule": [entry for entry in world.evidence("slots")[-1:] if entry["time"] > now - SLOT_SECONDS - 1],
    }
    found = []
    for role, entries in seen.items():
        wanted = {"part": revision.names.service(role), "release": revision.release, "key": revision.key}
        if role == "web":
            wanted["banner"] = revision.banner
        if revision.names.service(role) in world.expected.behind:
            wanted = {"part": wanted["part"]}
        if not entries:
            found.append(f"{role} does not run")
        for name, value in wanted.items():
            found += [f"{role} has {name} {other} instead of {value}" for other in {e[name] for e in entries} - {value}]
    return "; ".join(found) or None


def check_problems(world: World) -> None:
    tolerated = SLOWLY_RETRIED_CODES | (FAILED_DEPLOY_CODES if world.expected.has_failed_deploy else set())
    remedied: set[Problem] = set()

    def symptom() -> str | None:
        statuses = [status for host in world.cluster.hosts if (status := query(host, "status"))]
        problems = {problem for status in statuses for problem in problems_in(status) if problem.code not in tolerated}
        for problem in problems - remedied:
            remedied.add(problem)
            remedy(world, problem)
        return "; ".join(sorted({str(problem) for problem in problems})) or None

    world.check("problems", persisting(symptom, PROBLEM_SECONDS))


def remedy(world: World, problem: Problem) -> None:
    """Responds to the problems that last until the operator acts."""
    host = world.cluster.hosts[0]
    command = re.search(r"`narun (volume (delete|cancel) [^`]+)`", problem.hint)
    lasting = {"volume-kept-aside", "volume-transfer-failed"}
    if "restore" in world.step.operations and world.step.faults and world.settings.has_failover:
        # A host that is cut off finishes its restore, while the others fail over.
        lasting.add("volume-split")
    if problem.code == "cluster-backup-failed":
        world.narun("backup", "--target", world.buckets[0], on=host)
    elif command and problem.code in lasting:
        world.narun(*command[1].split(), *(["--yes"] if command[2] == "delete" else []), on=host)


def check_processes(world: World) -> None:
    for host in world.cluster.hosts:
        log = host.log.read_text(errors="replace")
        if panic := re.search(r"panicked at .*\n.*", log):
            world.check("processes", f"the node of {host} has {' '.join(panic[0].split())}")
        elif host.is_in_service and host.exit_code is not None:
            world.check("processes", f"the node of {host} has exited with {host.exit_code}: {log.splitlines()[-1]}")
        else:
            world.check("processes", None)
