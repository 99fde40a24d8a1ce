"""The routed part. As in most apps, its health check does not query the database."""

import json
import os
import socket
import sys
import time
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from urllib.parse import parse_qsl, urlsplit

from . import release
from .database import query


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path == "/health":
            self.respond(500 if release.DEFECT == "unhealthy" else 200, {})
        elif self.path == "/rows":
            self.respond_with("select id from rows")
        else:
            self.respond_with("select 1")

    def do_POST(self) -> None:
        row = self.rfile.read(int(self.headers["Content-Length"])).decode()
        time.sleep(float(dict(parse_qsl(urlsplit(self.path).query))["seconds"]))
        self.respond_with(f"insert into rows values ('{row}')")

    def respond_with(self, statement: str) -> None:
        built = Path("built-banner")
        page: dict[str, object] = {
            **release.identity(),
            "banner": os.environ["BANNER"],
            "built_banner": built.read_text() if built.exists() else None,
        }
        try:
            rows = query(statement)
        except OSError as error:
            self.respond(500, {**page, "error": f"database: {error}"})
        else:
            self.respond(200, {**page, "rows": rows})

    def respond(self, status: int, page: dict[str, object]) -> None:
        body = json.dumps(page).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *arguments: object) -> None:
        pass


class Server(ThreadingTCPServer):
    allow_reuse_address = True
    request_queue_size = 256
    address_family = socket.AF_INET6 if release.DEFECT == "address" else socket.AF_INET


def main() -> None:
    release.require_valid_key()
    if release.DEFECT == "crash":
        sys.exit("cannot import the module `checkout`")
    if release.DEFECT == "hang":
        time.sleep(3600)
    address = "::1" if Server.address_family == socket.AF_INET6 else "127.0.0.1"
    Server((address, int(os.environ["PORT"])), Handler).serve_forever()


main()
