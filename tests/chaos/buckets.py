"""MinIO, with a gateway in front of each bucket that can fail or respond wrongly."""

import contextlib
import http.client
import subprocess
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from .network import ROUTER
from .system import require, spawn

BUCKETS = ("first", "second")
ACCESS_KEY = "chaos-access"
SECRET_KEY = "chaos-secret"
MINIO_PORT = 9000

ERROR = b"<Error><Code>InternalError</Code><Message>try again</Message></Error>"
EMPTY_LISTING = b"<ListBucketResult><KeyCount>0</KeyCount><IsTruncated>false</IsTruncated></ListBucketResult>"
# The status and the body of each wrong response.
WRONG_RESPONSES = {
    "unavailable": (503, ERROR),
    "not-found": (404, b"not found"),
    "error-as-success": (200, ERROR),
    "empty-listing": (200, EMPTY_LISTING),
}


class Gateway(ThreadingHTTPServer):
    def __init__(self, bucket: str, directory: Path) -> None:
        super().__init__((ROUTER, 0), Relay)
        self.bucket = bucket
        self.directory = directory
        self.endpoint = f"http://{ROUTER}:{self.server_port}"
        self.wrong_response: str | None = None
        spawn(self.serve_forever)

    def server_bind(self) -> None:
        """Omits the name lookup of the base class."""
        self.socket.bind(self.server_address)
        self.server_port = self.socket.getsockname()[1]

    def handle_error(self, request: object, client_address: object) -> None:
        """Connections break whenever a host is killed."""

    @contextlib.contextmanager
    def responding(self, wrong_response: str) -> Iterator[None]:
        self.wrong_response = wrong_response
        try:
            yield
        finally:
            self.wrong_response = None


class Relay(BaseHTTPRequestHandler):
    server: Gateway
    protocol_version = "HTTP/1.1"

    def relay(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        wrong = self.server.wrong_response
        is_listing = "list-type=" in self.path
        if wrong == "unavailable" or (wrong and self.command == "GET" and (is_listing or wrong == "not-found")):
            status, content = WRONG_RESPONSES[wrong]
            self.respond(status, [("Content-Length", str(len(content)))], content)
            return
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", MINIO_PORT, timeout=60)) as minio:
            minio.request(self.command, self.path, body, dict(self.headers))
            response = minio.getresponse()
            content = response.read()
        headers = [header for header in response.getheaders() if header[0].lower() != "transfer-encoding"]
        if response.getheader("Content-Length") is None:
            headers.append(("Content-Length", str(len(content))))
        self.respond(response.status, headers, content)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = relay

    def respond(self, status: int, headers: list[tuple[str, str]], content: bytes) -> None:
        self.send_response_only(status)
        for name, value in headers:
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)

    def log_message(self, format: str, *arguments: object) -> None:
        pass


def start_buckets(minio: Path, directory: Path) -> dict[str, Gateway]:
    """Starts MinIO for the rest of the run."""
    for bucket in BUCKETS:
        (directory / "disk" / bucket).mkdir(parents=True)
    variables = {
        "HOME": str(directory),
        "MINIO_ROOT_USER": ACCESS_KEY,
        "MINIO_ROOT_PASSWORD": SECRET_KEY,
        "MINIO_UPDATE": "off",
        "MINIO_BROWSER": "off",
    }
    command = [str(minio), "server", "disk", "--quiet", "--address", f"127.0.0.1:{MINIO_PORT}"]
    subprocess.Popen(command, cwd=directory, env=variables, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    require("MinIO to start", is_minio_ready)
    return {bucket: Gateway(bucket, directory / "disk" / bucket) for bucket in BUCKETS}


def is_minio_ready() -> bool:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", MINIO_PORT, timeout=5)) as minio:
        try:
            minio.request("GET", "/minio/health/cluster")
            return minio.getresponse().status == 200
        except OSError:
            return False
