"""Runs one step: operations and faults, then the recovery, then the checks."""

import contextlib
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from .checks import backups, recovery, rows, runs, secrets, traffic
from .faults import FAULTS, Target
from .known import can_continue
from .operations import OPERATIONS
from .plan import Plan
from .system import wait_until
from .world import Step, World

# How long a lasting fault stays at least; the longer time lets instances move and volumes fail over.
HOLD_SECONDS = (8, 28)
# How much longer it stays while it has symptoms.
OBSERVATION_SECONDS = traffic.OUTAGE_SECONDS + 14


def run_step(world: World, plan: Plan, number: int) -> None:
    """Leaves its results in `world.step`."""
    planned = plan.step(number)
    step = world.step = Step(number, plan.random("operations", number), planned.operations, planned.faults)
    step.replicas = world.count_replicas()
    world.timeline.add(f"step {number}: {planned}")
    if step.faults:
        is_survivable = not step.operations and all(FAULTS[name].is_survivable for name in step.faults)
        step.may_fail_requests = not is_survivable
        operate_during_faults(world, plan)
    else:
        operate(world)
    step.healed_at = time.time()
    check_step(world)


def operate(world: World) -> None:
    for name in world.step.operations:
        if OPERATIONS[name].run(world):
            world.coverage[f"operation {name}"] += 1


def operate_during_faults(world: World, plan: Plan) -> None:
    step, random = world.step, plan.random("faults", world.step.number)
    host, bucket = world.pick_host(random, FAULTS[step.faults[0]].role), random.choice(world.buckets)
    targets = {}
    for name in step.faults:
        targets[name] = Target(world, host, bucket, plan.random(name, step.number))
        if FAULTS[name].affects_bucket:
            step.broken_buckets.add(bucket)
        else:
            step.victims.append(host)
        if random.random() < 0.4:
            host = world.pick_host(random)
    step.may_fail_requests |= world.settings.has_failover and any(h in step.victims for h in world.hosts_of("database"))
    lasting = [name for name in step.faults if FAULTS[name].seconds is None]
    step.can_finish_deploy = all(FAULTS[name].only_delays for name in lasting)
    hold_until = time.time() + random.choice(HOLD_SECONDS)
    with contextlib.ExitStack() as faults:
        for name in lasting:
            faults.enter_context(injected(name, targets[name]))
        with ThreadPoolExecutor() as pool:
            brief = [pool.submit(strike, name, targets[name]) for name in step.faults if name not in lasting]
            operate(world)
        for fault in brief:
            fault.result()
        if lasting:
            time.sleep(max(hold_until - time.time(), 4))
            observe(world)


@contextlib.contextmanager
def injected(name: str, target: Target) -> Iterator[None]:
    world, fault = target.world, FAULTS[name]
    description = f"{name} on {target.bucket if fault.affects_bucket else target.host}"
    world.timeline.add(f"fault: {description}")
    with fault.inject(target):
        world.coverage[f"fault {name}"] += 1
        yield
    world.timeline.add(f"healed: {description}")


def strike(name: str, target: Target) -> None:
    """Injects a brief fault at a random moment of the operation."""
    time.sleep(target.random.uniform(0, 3))
    with injected(name, target):
        time.sleep(FAULTS[name].seconds or 0)


def observe(world: World) -> None:
    """The checks that apply while a fault lasts."""
    wait_until(lambda: not traffic.needs_observation(world), OBSERVATION_SECONDS)
    traffic.check_ingress(world)
    if world.step.broken_buckets and not world.step.victims:
        backups.check_targets(world)
    rows.check_rows(world)


def check_step(world: World) -> None:
    """Stops at a failure that would make the later checks fail too."""
    step = world.step
    if can_continue(step.findings):
        recovery.check_processes(world)
    if can_continue(step.findings):
        recovery.check_recovery(world)
    if step.may_fail_requests:
        world.expected.calm_since = time.time()
    if not step.is_maintenance:
        traffic.check_outages(world)
    checks: list[Callable[[World], None]] = [rows.check_rows, rows.close_losses, recovery.check_version]
    if not step.may_fail_requests:
        checks.append(traffic.check_requests)
    checks += [runs.check_migrations, runs.check_slots]
    if step.has_deployed:
        checks.append(secrets.check_secrets)
    if step.broken_buckets:
        checks.append(backups.check_backups)
    if not is_permanent(step):
        if step.faults or step.changed_hosts:
            checks.append(backups.check_schedule)
        checks.append(recovery.check_problems)
    for check in checks:
        if can_continue(step.findings):
            check(world)


def is_permanent(step: Step) -> bool:
    return any(FAULTS[name].is_permanent for name in step.faults)
