"""Reads the projects.

The keys of an `observations.toml` are the fields of `Project`. Each table `[observe.NAME]` has the fields of
`Observation`. A Compose file can use two variables: `HOST_DIRECTORY` is the absolute path of a directory that starts
empty, and `REVISION` changes at the stage `changed-up`. Scripts can use `STAGE`, and on the host `HOST_DIRECTORY`.
"""

import tomllib
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path

PROJECTS = Path(__file__).with_name("projects")


class Stage(StrEnum):
    UP = "up"
    RESTART = "restart"
    SECOND_UP = "second-up"
    CHANGED_UP = "changed-up"
    DOWN_UP = "down-up"
    # `down --volumes`, and then `up`.
    PURGE_UP = "purge-up"


@dataclass(frozen=True)
class Observation:
    """The output and the exit code of a shell script. Observations are made in the order of the file."""

    name: str
    run: str
    # Where `exec` runs the script. Without a service, it runs on the host, in the project's folder.
    service: str | None = None
    user: str | None = None
    # A script on the host whose output is piped into `exec`.
    input: str | None = None
    # A script that has to succeed first, in the same place. By default, the service has to reach `idle`.
    until: str | None = None
    # Waits until the service's log has this text after the script has run.
    logged: str | None = None
    # Whether the observation is repeated at the stages after the first.
    repeat: bool = False


@dataclass(frozen=True)
class Project:
    name: str
    observations: list[Observation]
    # In the file a list or "all", and by default only `up`.
    stages: list[Stage]
    # The services that the stage `restart` restarts.
    restart: list[str] = field(default_factory=list)
    # A script that runs in the project's folder before the first `up`, for modes that git does not store.
    prepare: str = ""
    external_volumes: list[str] = field(default_factory=list)
    # The project is skipped on a host that lacks one of these paths.
    requires: list[str] = field(default_factory=list)

    @staticmethod
    def read(name: str) -> "Project":
        fields = tomllib.loads((PROJECTS / name / "observations.toml").read_text())
        observations = [Observation(key, **table) for key, table in fields.pop("observe").items()]
        stages = fields.pop("stages", [Stage.UP])
        return Project(name, observations, list(Stage) if stages == "all" else list(map(Stage, stages)), **fields)


def project_names() -> list[str]:
    return sorted(folder.name for folder in PROJECTS.iterdir())
