"""Takes a project through its stages on one side, and records the observations."""

import shutil
from dataclasses import dataclass

from chaos.system import wait_until

from .project import PROJECTS, Observation, Project, Stage
from .side import Checkout, Result, Side

# The slowest condition holds after 15 s; the machine may be busy.
WAIT_SECONDS = 40
# The slowest script waits for a connection for 3 s.
SCRIPT_SECONDS = 20
IS_IDLE = "test -e /dev/shm/idle"
# The observation that every stage has: whether the stage's commands have succeeded.
COMMAND = "command"
REFUSED = "(refused)"


@dataclass(frozen=True)
class Value:
    text: str
    # The messages of Docker or narun, which explain a difference but are not compared.
    messages: str = ""
    # False if the text only reports that nothing could be observed.
    is_observed: bool = True


def key_of(project: str, observation: str, stage: Stage) -> str:
    return f"{project}/{observation}@{stage}"


class Observer:
    def __init__(self, side: Side, project: Project) -> None:
        self.side = side
        self.project = project
        folder = side.directory / "projects" / project.name
        host_directory = side.directory / "host" / project.name
        shutil.copytree(PROJECTS / project.name, folder)
        host_directory.mkdir(parents=True)
        self.checkout = Checkout(project.name, folder, {"HOST_DIRECTORY": str(host_directory), "REVISION": "1"})
        self.values: dict[str, Value] = {}

    def run(self) -> dict[str, Value]:
        self.side.must_run(["sh", "-ec", self.project.prepare], self.checkout)
        for volume in self.project.external_volumes:
            self.side.create_volume(volume)
        validation = self.side.validate(self.checkout)
        if validation.code != 0:
            return {key_of(self.project.name, COMMAND, Stage.UP): Value(REFUSED, validation.errors, is_observed=False)}
        for stage in self.project.stages:
            self.values[key_of(self.project.name, COMMAND, stage)] = self.enter(stage)
            self.observe_stage(stage)
        self.side.down(self.checkout, volumes=True)
        return self.values

    def enter(self, stage: Stage) -> Value:
        side, checkout = self.side, self.checkout
        match stage:
            case Stage.UP | Stage.SECOND_UP:
                results = [side.up(checkout)]
            case Stage.RESTART:
                results = [side.restart(checkout, service) for service in self.project.restart]
            case Stage.CHANGED_UP:
                checkout.variables["REVISION"] = "2"
                results = [side.up(checkout)]
            case Stage.DOWN_UP | Stage.PURGE_UP:
                results = [side.down(checkout, volumes=stage == Stage.PURGE_UP), side.up(checkout)]
        errors = [result.errors for result in results if result.code != 0]
        return Value("(failed)", "\n".join(errors), is_observed=False) if errors else Value("succeeded")

    def observe_stage(self, stage: Stage) -> None:
        # Each condition is awaited once, so that a service that is down costs only one deadline.
        conditions: dict[tuple[str | None, str], bool] = {}
        for observation in self.project.observations:
            if stage != Stage.UP and not observation.repeat:
                continue
            condition = (observation.service, observation.until or (IS_IDLE if observation.service else "true"))
            if condition not in conditions:
                conditions[condition] = self.wait_for(*condition)
            if conditions[condition]:
                value = self.observe(observation, stage)
            else:
                value = Value(f"(timed out waiting for `{condition[1]}`)", self.shell(*condition).errors, False)
            self.values[key_of(self.project.name, observation.name, stage)] = value

    def wait_for(self, service: str | None, script: str) -> bool:
        return wait_until(lambda: self.shell(service, script).code == 0, WAIT_SECONDS)

    def wait_for_log(self, service: str, text: str) -> bool:
        return wait_until(lambda: text in self.side.logs(self.checkout, service).output, WAIT_SECONDS)

    def observe(self, observation: Observation, stage: Stage) -> Value:
        service, logged = observation.service, observation.logged
        stdin = self.side.must_run(["sh", "-ec", observation.input]) + "\n" if observation.input else ""
        result = self.shell(service, f"export STAGE={stage}; exec 2>&1\n{observation.run}", observation.user, stdin)
        if result.code is None:
            return Value("(did not finish)", result.errors, is_observed=False)
        lines = result.output.splitlines()
        if result.code != 0:
            lines.append(f"(exit code {result.code})")
        elif service and logged:
            lines.append("(logged)" if self.wait_for_log(service, logged) else "(not logged)")
        return Value("\n".join(lines), result.errors)

    def shell(self, service: str | None, script: str, user: str | None = None, stdin: str = "") -> Result:
        prefix = self.side.exec_command(self.checkout, service, user) if service else []
        return self.side.run([*prefix, "sh", "-c", script], self.checkout, stdin, SCRIPT_SECONDS)
