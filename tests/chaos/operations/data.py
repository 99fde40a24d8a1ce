"""Operations on the database's volume and on backups."""

import time

from ..app import SNAPSHOT_SECONDS
from ..checks.backups import check_backups
from ..cluster import Cluster, Result
from ..setup import BACKUP_SCHEDULE, CLUSTER_TITLE, add_targets, configure
from ..system import wait_until
from ..timeline import parse_time
from ..world import World


def snapshot(world: World) -> bool:
    instance = world.expected.checkout.names.database_instance
    result = world.narun("volume", "snapshot", instance)
    if result.succeeded:
        taken = result.json()[0]["id"]
        is_listed = wait_until(lambda: world.query("volume", "snapshots", "list", taken), 30)
        world.check("effect", None if is_listed else f"the snapshot {taken} is not listed")
    return world.require_progress(result)


def move(world: World) -> bool:
    world.step.may_fail_requests = True
    homes = world.hosts_of("database")
    destination = world.step.random.choice([host for host in world.cluster.hosts if host not in homes])
    result = world.narun("volume", "move", world.expected.checkout.names.database_instance, "--node", destination.name)
    if result.succeeded and not world.step.faults:
        has_moved = wait_until(lambda: world.hosts_of("database") == [destination], 30)
        world.check("effect", None if has_moved else f"the database does not run on {destination}")
    return world.require_progress(result)


def restore(world: World) -> bool:
    """Restores one of the two newest snapshots, which retention does not delete meanwhile."""
    world.step.may_fail_requests = True
    instance = world.expected.checkout.names.database_instance
    snapshots = world.query("volume", "snapshots", "list", instance)
    if not snapshots:
        return False
    chosen = world.step.random.choice(snapshots[-2:])
    taken_at, start = parse_time(chosen["taken_at"]), time.time()
    result = world.narun("volume", "restore", instance, "--snapshot", chosen["id"], "--yes")
    # The instance keeps running on a host that is only cut off, and the command warns of that.
    is_over = result.succeeded and "may still accept writes" not in result.stderr
    if result.succeeded or result.is_uncertain:
        world.expected.losses.append((taken_at, time.time() if is_over else float("inf")))
    later = {row for row, request in list(world.clients.rows.items()) if taken_at + 5 < request.start < start - 10}
    if is_over and later and (rows := world.clients.read_rows(world.clients.ingress_hosts()[0])):
        world.check("effect", "rows from after the snapshot still exist" if later & rows else None)
    return world.require_progress(result)


def back_up(world: World) -> bool:
    return world.require_progress(world.narun("backup", "--target", world.buckets[0]))


def verify(world: World) -> bool:
    check_backups(world)
    return True


def restore_command(world: World, backup: Result) -> list[str]:
    """After a rebuild, the bucket has the backups of several clusters, and the user must choose."""
    choice = ["--backup", backup.json()["id"]] if world.expected.was_rebuilt else []
    return ["restore", "--target", world.buckets[0], "--yes", *choice]


def rehearse(world: World) -> bool:
    """Restores a backup on a spare host with `--stopped`, as the guide advises, while the cluster keeps running."""
    backup = world.narun("backup", "--target", world.buckets[0])
    if not world.require_progress(backup):
        return False
    spare = Cluster(world.directory, world.cluster.binary, world.timeline)
    try:
        spare.add_hosts({"spare": False})
        add_targets(world, spare)
        mapping = [f"--node={world.settings.worker_host}=spare"] if world.settings.worker_host else []
        result = world.narun(*restore_command(world, backup), "--stopped", *mapping, on=spare.hosts[0])
        # The rehearsal lasts until the backup schedule has been due.
        time.sleep(SNAPSHOT_SECONDS + 5)
    finally:
        spare.destroy(*spare.hosts)
    check_backups(world)
    return world.require_progress(result)


def rebuild(world: World) -> bool:
    """All hosts are lost soon after a backup. New hosts with the same names restore it."""
    cluster, expected, bucket = world.cluster, world.expected, world.buckets[0]
    backup = world.narun("backup", "--target", bucket)
    if not world.require_progress(backup):
        return False
    world.step.may_fail_requests = world.step.is_maintenance = True
    layout = {host.name: host.is_ingress for host in cluster.hosts}
    world.timeline.add("all hosts are lost")
    cluster.destroy(*cluster.hosts)
    expected.losses.append((parse_time(backup.json()["taken_at"]), time.time()))
    expected.history = {}
    cluster.add_hosts(layout)
    world.step.changed_hosts += cluster.hosts
    add_targets(world, cluster)
    result = world.narun(*restore_command(world, backup))
    if not world.require_progress(result):
        return False
    expected.slots_since = time.time()
    expected.was_rebuilt = True
    check_configuration(world, backup.stderr + result.stderr)
    configure(world)
    return True


def check_configuration(world: World, messages: str) -> None:
    """Checks that a rebuild has restored what `configure` did, or that its commands have named the omission."""
    targets, settings = world.query("backup-target", "list"), world.query("settings", "list")
    is_restored = {
        "notification": bool(world.query("notify", "list")),
        "schedule": any(target["schedule"] == BACKUP_SCHEDULE for target in targets),
        "setting": any(setting["cluster"] and setting["cluster"]["value"] == CLUSTER_TITLE for setting in settings),
    }
    omitted = [kind for kind in is_restored if not is_restored[kind] and kind not in messages]
    world.check("rebuild", f"neither restored nor named: {', '.join(omitted)}" if omitted else None)
