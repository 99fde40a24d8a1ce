"""The start delay of many schedules that are due in the same second, beside APScheduler."""

import subprocess
import sys
import time

from host import Failed, output, until
from nodes import Cluster, Spec
from results import NARUN, STAMP, percentile, record, record_version, run_parts, size
from stamps import Stamps

SCHEDULES = size(500, 10)
ROUNDS = size(3, 1)
# The time between two slots, in which all runs finish. It divides a minute.
NARUN_PERIOD_S, APSCHEDULER_PERIOD_S = size(10, 2), size(5, 2)
# The time from the deploy to the first slot that counts, in which the node acquires the leases.
SETTLE_S = size(8, 2)


def sandboxed(name: str, schedule: str, stamps: Stamps) -> Spec:
    """A schedule whose runs can only append to `stamps`."""
    return {
        "name": name,
        "nodes": [{"name": "any"}],
        "cronSchedule": schedule,
        "concurrencyPolicy": "allow",
        "args": stamps.args(name),
        "mode": "landlock",
        "landlock": {"stdio": True, "paths": [{"path": str(stamps.path), "modes": "rw"}]},
        "memoryMaxMB": 64,
        "pidsMax": 16,
    }


def slots_after(moment: float, period: int) -> range:
    first = (int(moment) // period + 1) * period
    return range(first, first + ROUNDS * period, period)


def report(who: str, stamps: Stamps, slots: range) -> None:
    def runs() -> list[tuple[str, int, float]]:
        found = ((it.name, it.slot or int(it.at) // slots.step * slots.step, it.at) for it in stamps.read())
        return [run for run in found if run[1] in slots]

    time.sleep(max(0, slots[-1] + slots.step / 3 - time.time()))
    until("all schedules have run", lambda: len(runs()) >= SCHEDULES * ROUNDS, every=0.5)
    if len({run[:2] for run in runs()}) != len(runs()):
        raise Failed(f"{who} has run a slot twice")
    for percent in (50, 99):
        record(f"schedules.p{percent}", percentile((at - slot for _, slot, at in runs()), percent), "s", who)


def narun() -> None:
    stamps = Stamps("narun.stamps")
    specs = [sandboxed(f"s{number}", f"*/{NARUN_PERIOD_S} * * * * *", stamps) for number in range(SCHEDULES)]
    with Cluster(NARUN, "nodes", 1) as cluster:
        cluster.first.deploy_many(specs, STAMP)
        report("narun", stamps, slots_after(time.time() + SETTLE_S, NARUN_PERIOD_S))


def apscheduler() -> None:
    from apscheduler.executors.pool import ThreadPoolExecutor  # type: ignore[import]
    from apscheduler.schedulers.background import BackgroundScheduler  # type: ignore[import]

    record_version("APScheduler", sys.executable, "-c", "import apscheduler; print(apscheduler.__version__)")
    stamps = Stamps("apscheduler.stamps")
    # One thread for each due job. By default, a job that is more than a second late would be skipped.
    scheduler = BackgroundScheduler(
        timezone="UTC",
        executors={"default": ThreadPoolExecutor(SCHEDULES)},
        job_defaults={"misfire_grace_time": 60, "max_instances": 3},
    )
    for number in range(SCHEDULES):
        command = [str(STAMP), *stamps.args(f"s{number}")]
        scheduler.add_job(subprocess.run, "cron", args=[command], second=f"*/{APSCHEDULER_PERIOD_S}")
    scheduler.start()
    try:
        report("APScheduler", stamps, slots_after(time.time() + 1, APSCHEDULER_PERIOD_S))
    finally:
        scheduler.shutdown()


def floor() -> None:
    stamps, slots = Stamps("floor.stamps"), slots_after(time.time() + 1, APSCHEDULER_PERIOD_S)
    for slot in slots:
        output(STAMP.with_name("floor"), str(SCHEDULES), str(slot), STAMP, stamps.path)
    report("floor", stamps, slots)


if __name__ == "__main__":
    run_parts(narun, apscheduler, floor)
