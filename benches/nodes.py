"""Clusters of real narun nodes, on loopback or on the hosts of network.py."""

import http.client
import json
import os
import signal
import socket
import subprocess
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Self

import network
from host import WAIT_MAX_S, Failed, Word, arguments, family, output, until

# Concurrent deploys share writes to the disk.
DEPLOYERS = 16
# A node that has not stopped after this time is killed.
STOP_MAX_S = 10
PORT = 7470

Spec = dict[str, Any]


class Api(http.client.HTTPConnection):
    """A persistent HTTP connection to a node's Unix socket."""

    def __init__(self, data: Path) -> None:
        super().__init__("localhost", timeout=WAIT_MAX_S)
        # Relative, because the path of a socket is limited to 107 bytes.
        self.path = os.path.relpath(data / "narun.sock")

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(WAIT_MAX_S)
        self.sock.connect(self.path)

    def call(self, method: str, path: str, body: object = None) -> Any:
        content = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        self.request(method, path, content, {"content-type": "application/json"} if content else {})
        response = self.getresponse()
        text = response.read()
        if not 200 <= response.status < 300:
            raise Failed(f"{method} {path}: {response.status} {text[:500].decode(errors='replace')}")
        return json.loads(text) if text else None


class Node:
    process: "subprocess.Popen[bytes]"

    def __init__(self, binary: Path, folder: Path, number: int, is_on_host: bool) -> None:
        self.binary, self.name = binary, f"n{number + 1}"
        self.data, self.log = folder / self.name, folder / f"{self.name}.log"
        self.prefix = network.on(number) if is_on_host else []
        listen = f"{network.address(number)}:{PORT}" if is_on_host else "127.0.0.1:0"
        # The options of the first start. The node stores them.
        self.options = {"--name": self.name, "--listen": listen, "--http": "off"}

    def option_words(self) -> list[str]:
        return [word for option in self.options.items() for word in option]

    def launch(self, *words: str) -> None:
        command: list[Word] = [*self.prefix, self.binary, *words, "--data-dir", self.data]
        environment = {key: value for key, value in os.environ.items() if not key.startswith("NARUN")}
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment, start_new_session=True
            )
        until(f"{self.name} serves", self.serves, every=0.002)

    def serves(self) -> bool:
        if self.process.poll() is not None:
            raise Failed(f"{self.name} has exited:\n{self.log.read_text(errors='replace')[-2000:]}")
        try:
            return bool(self.get("/v1/status"))
        except (OSError, http.client.HTTPException, Failed):
            return False

    def call(self, method: str, path: str, body: object = None) -> Any:
        with closing(Api(self.data)) as api:
            return api.call(method, path, body)

    def get(self, path: str) -> Any:
        return self.call("GET", path)

    def cli(self, *words: Word, text: str = "") -> str:
        return output(self.binary, *words, "--data-dir", self.data, text=text)

    def deploy(self, spec: Spec, *words: Word) -> None:
        """Runs `narun deploy` with further arguments, such as a program and `--wait`."""
        self.cli("deploy", "--config", "-", *words, text=json.dumps({"tag": "v1", **spec}))

    def deploy_many(self, specs: Sequence[Spec], program: Path) -> None:
        """Deploys specifications that share a program, through the API."""
        stored = self.call("POST", "/v1/blobs", program.read_bytes())
        architecture = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]
        image = {"os": "linux", "arch": architecture, "file_name": program.name, **stored}
        bodies = [{"spec": json.dumps({"tag": "v1", **spec}), "images": [image]} for spec in specs]
        with ThreadPoolExecutor(DEPLOYERS) as pool:
            list(pool.map(partial(self.call, "POST", "/v1/services"), bodies))

    def keeper(self) -> int:
        pid = int((self.data / "keeper.pid").read_text())
        if str(self.data) not in arguments(pid):
            raise Failed(f"the keeper of {self.name} is not running")
        return pid

    def pids(self) -> list[int]:
        """The node, its keeper, and their descendants."""
        return sorted({*family(self.process.pid), *family(self.keeper())})

    def kill(self) -> None:
        """Kills the node and its keeper."""
        keeper = self.keeper()
        self.process.kill()
        os.kill(keeper, signal.SIGKILL)
        self.process.wait()

    def stop(self) -> None:
        """Stops the node, its keeper and its instances."""
        if hasattr(self, "process") and self.process.poll() is None:
            self.process.send_signal(signal.SIGINT)
            try:
                self.process.wait(STOP_MAX_S)
            except subprocess.TimeoutExpired:
                with suppress(Failed, OSError):
                    self.kill()
                self.process.kill()


class Cluster:
    """`with` forms the cluster and stops it."""

    def __init__(self, binary: Path, folder: Word, size: int, on_hosts: bool = False, slots: int | None = None) -> None:
        Path(folder).mkdir(parents=True)
        self.nodes = [Node(binary, Path(folder).resolve(), number, on_hosts) for number in range(size)]
        self.first = self.nodes[0]
        for node in self.nodes if slots else []:
            node.options["--slots"] = str(slots)

    def __enter__(self) -> Self:
        try:
            words = ["start"]
            for node in self.nodes:
                node.launch(*words, *node.option_words())
                if node is self.first and len(self.nodes) > 1:
                    words = ["join", node.cli("ticket", "create", "--uses", str(len(self.nodes) - 1)).strip()]
            until("all nodes see one another", self.is_whole, every=0.1)
            until("the ledger has a leader", self.leader, every=0.1)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        with ThreadPoolExecutor(len(self.nodes)) as pool:
            list(pool.map(Node.stop, self.nodes))

    def is_whole(self) -> bool:
        expected = ["alive"] * len(self.nodes)
        return all([member["status"] for member in node.get("/v1/nodes")] == expected for node in self.nodes)

    def leader(self) -> Node | None:
        """The leader of the ledger, if all nodes that name a leader agree."""
        named = {(node.get("/v1/status").get("ledger") or {}).get("leader") for node in self.nodes} - {None}
        return next((node for node in self.nodes if named == {node.name}), None)
