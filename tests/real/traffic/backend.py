"""An HTTP/1.1 backend that responds with what it has received, as JSON. `/sleep/MS` delays the response."""

import json
import os
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Echo(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        received = self.rfile.read(int(self.headers.get("content-length", "0")))
        if self.path.startswith("/sleep/"):
            time.sleep(int(self.path.removeprefix("/sleep/")) / 1000)
        echo = {
            "instance": os.environ["NARUN_INSTANCE_ID"],
            "node": os.environ["NARUN_NODE_ID"],
            "run": os.environ["NARUN_RUN_ID"],
            "args": sys.argv[1:],
            "method": self.command,
            "path": self.path,
            "headers": {name.lower(): value for name, value in self.headers.items()},
            "body_len": len(received),
        }
        body = json.dumps(echo).encode()
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_PUT = do_DELETE = do_GET

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        pass


ThreadingHTTPServer.request_queue_size = 1024
ThreadingHTTPServer(("127.0.0.1", int(os.environ["NARUN_PORT_HTTP"])), Echo).serve_forever()
