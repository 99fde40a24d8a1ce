"""Everything that the operator can do. The operator uses only the CLI and the app's files."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from ..world import World
from . import data, deploys, nodes


@dataclass(frozen=True)
class Operation:
    # Returns whether the operation had its intended outcome. For a broken deploy, that is a failure.
    run: Callable[[World], bool]
    weight: float = 1
    # Whether the operation gets a step of its own, without faults.
    runs_alone: bool = False


DEFECTS = ("crash", "hang", "unhealthy", "worker", "build", "specification")
RENAMED = ("web", "worker", "schedule", "database", "volume")

OPERATIONS = {
    "deploy": Operation(deploys.deploy, weight=3),
    **{f"broken-{defect}": Operation(partial(deploys.deploy_broken, defect=defect), 0.6) for defect in DEFECTS},
    "broken-migration": Operation(partial(deploys.deploy_broken, defect="migration"), weight=2),
    "broken-address": Operation(partial(deploys.deploy_broken, defect="address"), 0.6, runs_alone=True),
    "deploy-interrupted": Operation(deploys.deploy_interrupted),
    "deploy-concurrently": Operation(deploys.deploy_concurrently),
    "change-secret": Operation(deploys.change_secret),
    "wrong-key": Operation(deploys.set_wrong_key, 0.6, runs_alone=True),
    "wrong-password": Operation(deploys.set_wrong_password, 0.6, runs_alone=True),
    "rotate-secret": Operation(deploys.rotate_secret, runs_alone=True),
    "change-variable": Operation(deploys.change_variable),
    **{f"rename-{role}": Operation(partial(deploys.rename, role=role), 0.6, runs_alone=True) for role in RENAMED},
    "rollback": Operation(deploys.roll_back, weight=2),
    "restart": Operation(partial(deploys.restart, role="web"), weight=2),
    "scale-web": Operation(deploys.scale_web),
    "scale-database": Operation(deploys.scale_database, 0.6, runs_alone=True),
    "snapshot": Operation(data.snapshot),
    "move": Operation(data.move, weight=2),
    "restore": Operation(data.restore, weight=2),
    "backup": Operation(data.back_up),
    "verify-backups": Operation(data.verify, runs_alone=True),
    "rehearse": Operation(data.rehearse, runs_alone=True),
    "rebuild": Operation(data.rebuild, weight=2, runs_alone=True),
    "drain": Operation(nodes.drain),
    "stop-host": Operation(nodes.stop_host, weight=2, runs_alone=True),
    "replace-running-host": Operation(nodes.replace_running_host, runs_alone=True),
    "replace-lost-host": Operation(nodes.replace_lost_host, runs_alone=True),
    # It is never drawn: a cluster that starts on 0.13.0 upgrades in its first step.
    "upgrade": Operation(nodes.upgrade, weight=0, runs_alone=True),
}
