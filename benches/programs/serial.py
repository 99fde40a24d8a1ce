#!/usr/bin/python3
"""A web server for the benchmarks of routes. It listens on all addresses, at the port in its argument.

/work takes 20 ms, for one request at a time. /sleep/N takes N seconds. An upgrade echoes bytes. While the file `broken`
exists in the directory of the second argument, every request gets status 500. A third argument delays the start by
so many seconds.
"""

import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

WORKER = threading.Lock()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def respond(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.headers.get("Upgrade"):
            self.wfile.write(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
            while line := self.rfile.readline():
                self.wfile.write(line)
            return
        if self.path == "/work":
            with WORKER:
                time.sleep(0.02)
        elif self.path.startswith("/sleep/"):
            time.sleep(float(self.path.removeprefix("/sleep/")))
        status = 500 if Path(sys.argv[2], "broken").exists() else 200
        self.wfile.write(f"HTTP/1.1 {status} -\r\nContent-Length: 0\r\n\r\n".encode())

    def __getattr__(self, name: str) -> object:
        if name.startswith("do_"):
            return self.respond
        raise AttributeError(name)


time.sleep(float(sys.argv[3]) if len(sys.argv) > 3 else 0)
ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer(("0.0.0.0", int(sys.argv[1])), Handler).serve_forever()
