"""A backend that does nothing for graceful updates: it listens late, and dies at once on SIGTERM.

It sends the header of a response immediately, and echoes the request's body 20 ms after that has arrived.
"""

import os
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Echo(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self) -> None:
        length = int(self.headers["content-length"])
        self.send_response(200)
        self.send_header("content-length", str(length))
        self.end_headers()
        body = self.rfile.read(length)
        time.sleep(0.02)
        self.wfile.write(body)

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        pass


time.sleep(float(sys.argv[1]))
ThreadingHTTPServer.request_queue_size = 1024
ThreadingHTTPServer(("127.0.0.1", int(os.environ["NARUN_PORT_HTTP"])), Echo).serve_forever()
