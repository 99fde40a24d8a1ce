"""Operations on hosts."""

import hashlib
import time

from ..hosts import Host
from ..system import wait_until
from ..timeline import parse_time
from ..world import World


def drain(world: World) -> bool:
    host = world.pick_host(world.step.random)
    world.step.may_fail_requests |= host in world.hosts_of("database")
    # The command to undo the drain must reach a node that knows of it.
    via = world.step.random.choice(world.sound_hosts())
    result = world.narun("node", "drain", host.name, "--move-volumes", "--yes", on=via)
    if result.succeeded and not world.step.faults:
        is_empty = wait_until(lambda: all(host not in world.hosts_of(role) for role in ("web", "database")), 15)
        world.check("effect", None if is_empty else f"the drained node {host} still runs instances")
    world.require_progress(world.narun("node", "uncordon", host.name, on=via))
    return world.require_progress(result)


def stop_host(world: World) -> bool:
    """Stops a node and its instances for maintenance, and starts it again."""
    host = world.pick_host(world.step.random)
    world.step.may_fail_requests |= host in world.hosts_of("database")
    world.step.is_maintenance = True
    world.step.changed_hosts.append(host)
    with host.outage():
        result = world.narun("stop", on=host)
        if result.succeeded:
            time.sleep(world.step.random.choice((2, 25)))
        host.power_off()
    return world.require_progress(result)


def add_successor(world: World) -> Host:
    """Chooses a host to which no part is bound by name, and adds a host that can replace it."""
    host = world.pick_host(world.step.random)
    if host.name == world.settings.worker_host:
        host = next(other for other in world.cluster.hosts if other is not host)
    world.cluster.add_hosts({f"new{world.step.number}": host.is_ingress})
    world.step.changed_hosts += [host, world.cluster.hosts[-1]]
    return host


def replace_running_host(world: World) -> bool:
    host = add_successor(world)
    world.step.may_fail_requests |= host in world.hosts_of("database")
    host.retire()
    result = world.narun("leave", "--move-volumes", "--yes", on=host)
    if result.succeeded:
        has_exited = wait_until(lambda: host.exit_code is not None, 60)
        world.check("effect", None if has_exited else f"the node of {host} keeps running after it has left")
    world.cluster.destroy(host)
    return world.require_progress(result)


def replace_lost_host(world: World) -> bool:
    """Follows the guide: restores the volume elsewhere unless it fails over, and then removes the node."""
    host = add_successor(world)
    world.step.may_fail_requests = True
    needs_restore = host in world.hosts_of("database") and not world.settings.has_failover
    world.timeline.add(f"{host} is lost")
    world.cluster.destroy(host)
    via = world.step.random.choice(world.sound_hosts())

    def is_down() -> bool:
        return any(problem.code == "node-down" and problem.subject == host.name for problem in world.monitor.recent())

    world.check("problems", None if wait_until(is_down, 60) else f"the lost node {host} is not reported")
    if needs_restore:
        result = world.narun("volume", "restore", world.expected.checkout.names.database_instance, "--yes", on=via)
        if not world.require_progress(result):
            return False
        world.expected.losses.append((parse_time(result.json()["volumes"][0]["taken_at"]), time.time()))
    return world.require_progress(world.narun("node", "remove", host.name, "--yes", on=via))


def upgrade(world: World) -> bool:
    """Upgrades all nodes from 0.13.0, and then the installed command."""
    cluster, binary = world.cluster, world.narun_binary
    # A singleton stops with its node's process.
    world.step.may_fail_requests |= world.settings.has_failover
    with binary.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    if not world.require_progress(world.narun("upgrade", binary, "--digest", f"sha256:{digest}")):
        return False
    cluster.binary = binary
    for host in cluster.hosts:
        host.binary = binary

    def outdated() -> list[str]:
        return [node["name"] for node in world.query("node", "list") or [] if node["version"] == "0.13.0"]

    is_upgraded = wait_until(lambda: not outdated(), 30)
    world.check("effect", None if is_upgraded else f"these nodes still run 0.13.0: {', '.join(outdated())}")
    return True
