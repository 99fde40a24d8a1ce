"""The side of narun, with a cluster of one node."""

import shutil
from pathlib import Path

from . import programs
from .side import COMMAND_SECONDS, Checkout, Result, Side

# narun reports what it is waiting for before the test kills the command.
TIMEOUT = f"--timeout={COMMAND_SECONDS - 30}s"


class Narun(Side):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        # A build may replace the original during the test.
        binary = shutil.copy(programs.find_narun(), directory / "narun")
        self.narun = [str(binary), "--data-dir", str(directory / "data")]

    def start(self) -> str:
        node = [*self.narun, "start", "--name", "n1", "--listen", "127.0.0.1:0", "--http", "off"]
        self.start_server(node, [*self.narun, "node", "list"])
        return self.must_run([*self.narun, "--version"])

    def load_image(self, archive: Path) -> None:
        self.must_run([*self.narun, "image", "load", str(archive)])

    def create_volume(self, name: str) -> None:
        """The first `up` creates an external volume."""

    def validate(self, checkout: Checkout) -> Result:
        return self.run([*self.narun, "up", "--print"], checkout)

    def up(self, checkout: Checkout) -> Result:
        return self.run([*self.narun, "up", "--yes", TIMEOUT], checkout)

    def restart(self, checkout: Checkout, service: str) -> Result:
        return self.run([*self.narun, "service", "restart", f"{checkout.name}-{service}", "--wait", TIMEOUT])

    def down(self, checkout: Checkout, *, volumes: bool) -> Result:
        return self.run([*self.narun, "down", checkout.name, "--yes", *(["--volumes"] if volumes else [])])

    def logs(self, checkout: Checkout, service: str) -> Result:
        return self.run([*self.narun, "logs", f"{checkout.name}-{service}"])

    def exec_command(self, checkout: Checkout, service: str, user: str | None) -> list[str]:
        return [*self.narun, "exec", "-T", *(["--user", user] if user else []), f"{checkout.name}-{service}-0", "--"]
