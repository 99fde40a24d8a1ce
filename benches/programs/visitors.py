"""Opens requests to a port on loopback, prints a line, and then prints how many of them were lost.

There are five of each kind: a GET, a POST, an upload and a WebSocket. Each lasts the seconds in the second argument.
"""

import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor

PORT, SECONDS = int(sys.argv[1]), int(sys.argv[2])
HEAD = "{} HTTP/1.1\r\nHost: one.test\r\n{}\r\n"


def survives(kind: str) -> bool:
    try:
        with socket.create_connection(("127.0.0.1", PORT), timeout=SECONDS + 60) as stream:
            reader = stream.makefile("rb")
            if kind == "WebSocket":
                stream.sendall(HEAD.format("GET /", "Connection: Upgrade\r\nUpgrade: websocket\r\n").encode())
                while reader.readline().strip():
                    pass
                for _ in range(SECONDS):
                    stream.sendall(b"ping\n")
                    time.sleep(1)
                return all(reader.readline() == b"ping\n" for _ in range(SECONDS))
            if kind == "upload":
                stream.sendall(HEAD.format("PUT /", f"Content-Length: {SECONDS * 50_000}\r\n").encode())
                for _ in range(SECONDS * 10):
                    stream.sendall(bytes(5_000))
                    time.sleep(0.1)
            else:
                stream.sendall(HEAD.format(f"{kind} /sleep/{SECONDS}", "Content-Length: 0\r\n").encode())
            return reader.readline().startswith(b"HTTP/1.1 200")
    except OSError:
        return False


with ThreadPoolExecutor(20) as pool:
    results = pool.map(survives, ["GET", "POST", "upload", "WebSocket"] * 5)
    time.sleep(1)
    print("open", flush=True)
    print(list(results).count(False))
