"""The side of Docker Compose, with a daemon of its own."""

from pathlib import Path

from . import programs
from .side import Checkout, Result, Side

# The plugin `opt` would create /opt/containerd.
CONTAINERD_CONFIGURATION = """\
version = 2
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
"""


class Docker(Side):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.socket = f"unix://{directory}/docker.sock"
        self.docker = [str(programs.find("docker")), "--host", self.socket]
        self.compose = [str(programs.find("docker-compose")), "--host", self.socket]

    def start(self) -> str:
        containerd_socket = f"{self.directory}/containerd.sock"
        (self.directory / "containerd.toml").write_text(CONTAINERD_CONFIGURATION)
        containerd = [
            str(programs.find("containerd")),
            f"--config={self.directory}/containerd.toml",
            f"--address={containerd_socket}",
            f"--root={self.directory}/containerd-data",
            f"--state={self.directory}/containerd-state",
        ]
        self.start_server(containerd, ["test", "-S", containerd_socket])
        (self.directory / "daemon.json").write_text("{}")
        daemon = [
            str(programs.find("dockerd")),
            f"--config-file={self.directory}/daemon.json",
            f"--host={self.socket}",
            f"--containerd={containerd_socket}",
            f"--data-root={self.directory}/data",
            f"--exec-root={self.directory}/exec",
            f"--pidfile={self.directory}/docker.pid",
            "--group=root",
            "--exec-opt=native.cgroupdriver=cgroupfs",
            "--cgroup-parent=/docker",
        ]
        self.start_server(daemon, [*self.docker, "version"])
        version = self.must_run([*self.docker, "version", "--format", "{{.Server.Version}}"])
        return f"Docker {version}"

    def load_image(self, archive: Path) -> None:
        self.must_run([*self.docker, "load", "--input", str(archive)])

    def create_volume(self, name: str) -> None:
        self.must_run([*self.docker, "volume", "create", name])

    def validate(self, checkout: Checkout) -> Result:
        return self.run([*self.compose, "config", "--quiet"], checkout)

    def up(self, checkout: Checkout) -> Result:
        return self.run([*self.compose, "up", "--detach", "--pull", "never"], checkout)

    def restart(self, checkout: Checkout, service: str) -> Result:
        return self.run([*self.compose, "restart", service], checkout)

    def down(self, checkout: Checkout, *, volumes: bool) -> Result:
        return self.run([*self.compose, "down", *(["--volumes"] if volumes else [])], checkout)

    def logs(self, checkout: Checkout, service: str) -> Result:
        return self.run([*self.compose, "logs", service], checkout)

    def exec_command(self, checkout: Checkout, service: str, user: str | None) -> list[str]:
        return [*self.compose, "exec", "-T", *(["--user", user] if user else []), service]
