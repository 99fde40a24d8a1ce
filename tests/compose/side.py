"""What the test needs from Docker and from narun."""

import subprocess
from abc import ABC, abstractmethod
from dataclasses import dataclass
from pathlib import Path

from chaos.system import SetupError, wait_until

from . import programs

# The slowest project starts in 15 s; the machine may be busy.
COMMAND_SECONDS = 90


@dataclass(frozen=True)
class Result:
    # None if the command was killed at its deadline.
    code: int | None
    output: str
    errors: str


@dataclass
class Checkout:
    """A side's copy of a project."""

    name: str
    folder: Path
    variables: dict[str, str]


class Side(ABC):
    """Its processes end with its PID namespace."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        # The caller's variables could name another daemon, node or proxy.
        self.variables = {"PATH": programs.SEARCH_PATH, "HOME": str(directory), "LC_ALL": "C"}

    @abstractmethod
    def start(self) -> str:
        """Starts the daemon or the node, and returns its version."""

    @abstractmethod
    def load_image(self, archive: Path) -> None: ...

    @abstractmethod
    def create_volume(self, name: str) -> None: ...

    @abstractmethod
    def validate(self, checkout: Checkout) -> Result: ...

    @abstractmethod
    def up(self, checkout: Checkout) -> Result: ...

    @abstractmethod
    def restart(self, checkout: Checkout, service: str) -> Result: ...

    @abstractmethod
    def down(self, checkout: Checkout, *, volumes: bool) -> Result: ...

    @abstractmethod
    def logs(self, checkout: Checkout, service: str) -> Result: ...

    @abstractmethod
    def exec_command(self, checkout: Checkout, service: str, user: str | None) -> list[str]:
        """The words before a command that runs in a service, without a terminal."""

    def run(
        self, command: list[str], checkout: Checkout | None = None, stdin: str = "", seconds: float = COMMAND_SECONDS
    ) -> Result:
        try:
            done = subprocess.run(
                command,
                cwd=checkout.folder if checkout else self.directory,
                env=self.variables | (checkout.variables if checkout else {}),
                input=stdin,
                capture_output=True,
                errors="replace",
                timeout=seconds,
                check=False,
            )
        except subprocess.TimeoutExpired as expired:
            return Result(None, "", (expired.stderr or b"").decode(errors="replace").strip())
        return Result(done.returncode, done.stdout.rstrip(), done.stderr.strip())

    def must_run(self, command: list[str], checkout: Checkout | None = None) -> str:
        result = self.run(command, checkout)
        if result.code != 0:
            raise SetupError(f"`{' '.join(command)}` failed: {result.errors}")
        return result.output

    def start_server(self, command: list[str], probe: list[str]) -> None:
        """Starts a program in the background, and waits until the probe succeeds."""
        log = self.directory / f"{Path(command[0]).name}.log"
        with log.open("w") as output:
            server = subprocess.Popen(command, cwd=self.directory, env=self.variables, stdout=output, stderr=output)
        has_settled = wait_until(lambda: server.poll() is not None or self.run(probe).code == 0, COMMAND_SECONDS)
        if not has_settled or server.poll() is not None:
            raise SetupError(f"`{command[0]}` did not start:\n{log.read_text()}")
