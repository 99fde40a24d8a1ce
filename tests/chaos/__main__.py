"""Runs random operations and faults against clusters of real narun nodes, and checks narun's promises. Needs root."""

import argparse
import os
import random
import shutil
import sys
import time
import traceback
from dataclasses import replace
from pathlib import Path

from . import isolation
from .app import App
from .buckets import start_buckets
from .cluster import Cluster
from .known import can_continue
from .network import start_router
from .plan import FIRST_STEPS, Plan
from .programs import Programs
from .report import Report
from .setup import set_up
from .steps import check_step, is_permanent, run_step
from .system import SetupError
from .timeline import Timeline
from .world import World

# A run of a given duration replaces its cluster after this many steps, to draw other settings.
STEPS_PER_CLUSTER = 12
# With `--require-coverage`, a run takes up to this many times its duration, and its clusters then take fewer steps.
OVERTIME_FACTOR = 4


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="tests/chaos/run",
        description=__doc__,
        epilog="NARUN_BIN names the binary [default: target/debug/narun], and NARUN_TEST_RELEASES the directory "
        "with the released binaries. The exit code is 1 after an unknown failure, and 2 if the test cannot run.",
    )
    parser.add_argument("--seed", type=int, help="the seed of the first cluster [default: a new one]")
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--minutes", type=float, default=4, help="start no step after this time [default: 4]")
    length.add_argument("--steps", type=int, help="run this many steps instead, however long they take")
    parser.add_argument("--rate", type=float, default=4, help="the visitors' requests per second [default: 4]")
    parser.add_argument(
        "--require-coverage",
        action="store_true",
        help=f"continue while a count of the report is zero, and fail after {OVERTIME_FACTOR} times the duration",
    )
    parser.add_argument(
        "--logs", type=Path, metavar="DIR", help="save the full timeline and the logs of each cluster here"
    )
    return parser.parse_args()


class Run:
    """Clusters, one after the other."""

    def __init__(self, arguments: argparse.Namespace, programs: Programs) -> None:
        self.steps_left: float = float("inf") if arguments.steps is None else arguments.steps
        seconds = 60 * arguments.minutes if arguments.steps is None else float("inf")
        self.deadline = time.time() + seconds
        self.coverage_deadline = time.time() + seconds * (OVERTIME_FACTOR if arguments.require_coverage else 1)
        self.request_rate: float = arguments.rate
        self.programs = programs
        self.report = Report(arguments.logs)
        self.directory = Path(os.environ[isolation.DIRECTORY_VARIABLE])
        start_router()
        self.narun = programs.copy_narun(self.directory)
        self.gateways = start_buckets(programs.minio, self.directory / "minio")
        self.empty_database = programs.create_empty_database(self.directory / "postgres")

    @property
    def is_over(self) -> bool:
        return self.steps_left <= 0 or time.time() > (self.coverage_deadline if self.uncovered else self.deadline)

    @property
    def uncovered(self) -> set[str]:
        return set(self.report.uncovered()) - (set() if self.programs.packed_release else {"operation upgrade"})

    @property
    def steps_per_cluster(self) -> int:
        return STEPS_PER_CLUSTER if time.time() < self.deadline else len(FIRST_STEPS)

    def test_cluster(self, plan: Plan) -> None:
        if plan.settings.starts_on_release and not self.programs.packed_release:
            print("note: the upgrade is left out, because NARUN_TEST_RELEASES is not set")
            plan.settings = replace(plan.settings, starts_on_release=False)
        print(f"cluster with seed {plan.seed}: {plan.settings}")
        self.report.clusters += 1
        world = self.create_world(plan)
        try:
            number = 0
            while self.test_step(world, plan, number) and not self.is_over and number < self.steps_per_cluster:
                number += 1
            self.report.save_logs(world, plan.seed)
        finally:
            world.close()
            for folder in (world.directory, *map(world.bucket_folder, world.buckets)):
                shutil.rmtree(folder, ignore_errors=True)

    def create_world(self, plan: Plan) -> World:
        directory = self.directory / f"cluster{self.report.clusters}"
        evidence = directory / "evidence"
        evidence.mkdir(parents=True)
        evidence.chmod(0o777)
        binary = self.programs.unpack_release(self.directory) if plan.settings.starts_on_release else self.narun
        app = App(plan.settings, self.programs.postgres, self.empty_database, evidence)
        cluster = Cluster(directory, binary, Timeline())
        return World(app, cluster, self.narun, self.gateways, self.report.coverage, self.request_rate)

    def test_step(self, world: World, plan: Plan, number: int) -> bool:
        """Returns whether the cluster can take another step. Step 0 sets it up."""
        print(
            f"  {time.time() - world.timeline.start:4.0f} s  step {number}: {plan.step(number) if number else 'set-up'}"
        )
        try:
            if number:
                self.steps_left -= 1
                run_step(world, plan, number)
            else:
                world.step.may_fail_requests = world.step.is_maintenance = world.step.has_deployed = True
                set_up(world)
                world.expected.slots_since = time.time()
                check_step(world)
        except SetupError as error:
            world.check("progress", str(error))
        except (OSError, LookupError, TypeError, ValueError):
            world.check("test", traceback.format_exc())
        self.report.add_step(world, plan.seed)
        is_usable = can_continue(world.step.findings) and not is_permanent(world.step)
        if not is_usable and not number:
            self.steps_left -= 1
        return is_usable


def main() -> int:
    arguments = parse_arguments()
    programs = Programs.find()
    if not isolation.is_inner():
        return isolation.supervise()
    os.umask(0o022)
    run = Run(arguments, programs)
    plan = Plan(random.randrange(1_000_000) if arguments.seed is None else arguments.seed)
    run.test_cluster(plan)
    while not run.is_over:
        plan = plan.successor(run.uncovered)
        run.test_cluster(plan)
    run.report.print_summary()
    if arguments.require_coverage and run.uncovered:
        print(f"FAILED: not covered: {', '.join(sorted(run.uncovered))}")
        return 1
    return 1 if run.report.failures else 0


try:
    sys.exit(main())
except SetupError as error:
    print(f"chaos: {error}", file=sys.stderr)
    sys.exit(2)
