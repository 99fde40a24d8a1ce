"""Operations that change the app. Each returns whether it had its intended outcome."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from ..app import APP, Revision
from ..cluster import Result
from ..system import wait_until
from ..world import STAYS_BEHIND, World

# How `narun up` states that it has replaced a secret that was set elsewhere, and that a build is out of date.
REPLACED_SECRET = re.compile(r"(replac|overwr).*API_KEY|API_KEY.*(replac|overwr)")
OUTDATED_BUILD = re.compile(r"(note|warning):.*build")
# Some migrations take longer than a request waits for an instance.
MIGRATION_SECONDS = (0, 0, 0, 12)


def unique(world: World) -> int:
    """A number for a new release or value, which shows in which step it was made."""
    return world.step.number * 1000 + world.step.random.randrange(1000)


def new_release(world: World) -> Revision:
    return replace(
        world.expected.checkout, release=unique(world), migration_seconds=world.step.random.choice(MIGRATION_SECONDS)
    )


def write_checkout(world: World, revision: Revision, name: str = "checkout") -> Path:
    """Prepares a deploy. A revision with an unknown outcome that is now in service rules out the earlier ones."""
    expected = world.expected
    pages = [request.page for request in world.clients.since(time.time() - 3) if request.page]
    served = {(page["release"], page["key"], page["banner"]) for page in pages}
    for index, candidate in reversed(list(enumerate(expected.candidates))):
        if served == {(candidate.release, candidate.key, candidate.banner)}:
            del expected.candidates[:index]
            break
    world.step.has_deployed = True
    world.app.write(revision, world.directory / name)
    return world.directory / name


def record_outcome(world: World, revision: Revision, result: Result, is_valid: bool = True) -> None:
    """Updates what must be in service after a `narun up`."""
    expected = world.expected
    served = revision
    if revision.key == expected.checkout.key and not REPLACED_SECRET.search(result.stderr):
        served = replace(revision, key=expected.candidates[-1].key)
    expected.has_failed_deploy = not result.succeeded
    if not result.succeeded:
        world.step.deploy_errors.append(result.error)
        expected.behind.update(STAYS_BEHIND.findall(result.stderr))
    if result.succeeded:
        expected.behind.clear()
        expected.candidates = [served]
        expected.history[result.json()["revision"]] = served
    elif result.is_uncertain and is_valid:
        expected.candidates.append(served)
    else:
        return
    expected.checkout = revision


def up(world: World, revision: Revision, is_valid: bool = True) -> Result:
    """A deploy that can finish uses any node, even one that is about to fail, and narun's default timeouts."""
    previous, step = world.expected.checkout, world.step
    host = step.random.choice(world.cluster.hosts if step.can_finish_deploy else world.sound_hosts())
    result = world.narun(
        "up", "--yes", write_checkout(world, revision), on=host, has_timeout=not step.can_finish_deploy
    )
    record_outcome(world, revision, result, is_valid)
    if result.succeeded and revision.release != previous.release:
        runs = sum(entry["release"] == revision.release for entry in world.evidence("migrations"))
        world.check("migrations", None if runs == 1 else f"the migration of a new release ran {runs} times")
    return result


def deploy(world: World) -> bool:
    return world.require_progress(up(world, new_release(world)))


def deploy_broken(world: World, defect: str) -> bool:
    return not up(world, replace(new_release(world), defect=defect), is_valid=False).succeeded


def deploy_interrupted(world: World) -> bool:
    """The client disconnects in the middle of a deploy."""
    revision, random = new_release(world), world.step.random
    folder, host = write_checkout(world, revision), random.choice(world.sound_hosts())
    result = world.cluster.run(host, "up", "--yes", folder, seconds=random.choice((0.1, 0.3, 1, 3)))
    record_outcome(world, revision, result)
    return result.code is None


def deploy_concurrently(world: World) -> bool:
    """Two operators deploy different releases at once. The release of a command that succeeded must win."""
    revisions = [new_release(world), new_release(world)]
    folders = [write_checkout(world, revision, f"checkout{index}") for index, revision in enumerate(revisions)]
    hosts = [world.step.random.choice(world.sound_hosts()) for _ in revisions]
    with ThreadPoolExecutor() as pool:
        results = list(pool.map(lambda folder, host: world.narun("up", "--yes", folder, on=host), folders, hosts))
    winners = []
    for revision, result in sorted(zip(revisions, results, strict=True), key=lambda pair: not pair[1].succeeded):
        record_outcome(world, revision, result)
        if result.succeeded:
            winners += world.expected.candidates
    if len(winners) == 2:
        world.expected.candidates = winners
    return world.require_progress(max(results, key=lambda result: result.succeeded))


def change_secret(world: World) -> bool:
    return world.require_progress(up(world, replace(world.expected.checkout, key=f"valid-key-{unique(world)}")))


def set_wrong_key(world: World) -> bool:
    """The programs refuse to start with this value."""
    return not up(world, replace(world.expected.checkout, key=f"wrong-key-{unique(world)}"), is_valid=False).succeeded


def set_wrong_password(world: World) -> bool:
    """The programs start with this value, and their queries fail."""
    revision = replace(world.expected.checkout, password=f"wrong-password-{unique(world)}")
    return not up(world, revision, is_valid=False).succeeded


def rotate_secret(world: World) -> bool:
    """A colleague sets a secret and restarts its users. The checkout keeps the earlier value."""
    key, expected = f"valid-rotated-{unique(world)}", world.expected
    if not world.require_progress(world.narun("secret", "set", f"{APP}.API_KEY", key)):
        return False
    expected.candidates = [replace(candidate, key=key) for candidate in expected.candidates]
    return restart(world, "web") and restart(world, "worker")


def change_variable(world: World) -> bool:
    banner = f"banner-{unique(world)}"
    result = up(world, replace(world.expected.checkout, banner=banner))
    if result.succeeded and world.settings.asset_bytes and not OUTDATED_BUILD.search(result.stderr):
        since = time.time()

        def built_banners() -> set[str]:
            pages = [request.page for request in world.clients.since(since)]
            return {page["built_banner"] for page in pages if page.get("banner") == banner}

        if wait_until(built_banners, 10):
            outdated = built_banners() - {banner}
            world.check("effect", f"the build embeds {min(outdated)} instead of {banner}" if outdated else None)
    return world.require_progress(result)


def rename(world: World, role: str) -> bool:
    """Renames a part or the volume. If narun refuses to leave data behind, follows its hint."""
    expected = world.expected
    names = replace(expected.checkout.names, **{role: f"{role}{unique(world)}"})
    has_data = role in ("database", "volume")
    world.step.may_fail_requests |= has_data
    revision = replace(new_release(world), names=names, former_names=None)
    result = up(world, revision)
    if "renamedFrom" in result.stderr:
        world.step.deploy_errors.clear()
        result = up(world, replace(revision, former_names=expected.checkout.names))
    if result.succeeded:
        expected.history = {number: old for number, old in expected.history.items() if old.names == names}
        if role == "schedule":
            expected.slots_since = time.time()
    return world.require_progress(result)


def roll_back(world: World) -> bool:
    """Returns to an earlier revision, which keeps the current secrets."""
    expected = world.expected
    current = expected.candidates[-1]
    earlier = [number for number, old in expected.history.items() if old.release != current.release]
    if not earlier:
        return deploy(world) and roll_back(world)
    number = earlier[int(world.step.random.random() * len(earlier))]
    target = replace(expected.history[number], key=current.key)
    result = world.narun("app", "rollback", APP, str(number), "--yes")
    if result.succeeded:
        expected.candidates = []
    if result.succeeded or result.is_uncertain:
        expected.candidates.append(target)
        expected.checkout = replace(target, key=expected.checkout.key)
    return world.require_progress(result)


def restart(world: World, role: str) -> bool:
    service = world.expected.checkout.names.service(role)
    return world.require_progress(world.narun("service", "restart", service, "--wait"))


def scale_web(world: World) -> bool:
    expected = world.expected
    service = expected.checkout.names.service("web")
    replicas = world.step.random.choice([count for count in (1, 2, 3, 4) if count != expected.checkout.replicas])
    result = world.narun("service", "scale", service, str(replicas), "--wait")
    expected.checkout = replace(expected.checkout, replicas=replicas)
    if result.succeeded and not world.step.faults:
        is_scaled = wait_until(lambda: world.count_replicas() == replicas, 30)
        world.check(
            "effect", None if is_scaled else f"{world.count_replicas()} instances are ready instead of {replicas}"
        )
    return world.require_progress(result)


def scale_database(world: World) -> bool:
    """narun may refuse this. After a warning that the new replica has no data, the operator scales down again."""
    service = world.expected.checkout.names.service("database")
    world.step.may_fail_requests = True
    start = time.time()
    result = world.narun("service", "scale", service, "2", "--wait")
    if result.succeeded and "empty" in result.stderr:
        world.require_progress(world.narun("service", "scale", service, "1", "--wait"))
        world.expected.losses.append((start, time.time()))
    return True
