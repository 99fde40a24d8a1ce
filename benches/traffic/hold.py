#!/usr/bin/env python3
"""Opens TLS connections, sends a request on each, prints `ready`, and keeps them open until its input ends.

hold.py PORT COUNT http/1.1|h2
"""

import socket
import ssl
import sys
import time

BODY = b"hello, world"
HTTP1 = b"GET / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
# `GET https://127.0.0.1/`, from HPACK's static table.
HTTP2_HEAD = b"\x82\x87\x84\x01\x09127.0.0.1"
HEADERS, SETTINGS = 1, 4
ACK, END_STREAM_AND_HEADERS = 1, 5
# Opening all connections can take longer than a proxy keeps an idle one, so each is used again after this time.
REFRESH_S = 30


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload


class Connection:
    def __init__(self, context: ssl.SSLContext, port: int) -> None:
        plain = socket.create_connection(("127.0.0.1", port), timeout=30)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.tls = context.wrap_socket(plain)
        self.is_http2, self.stream = self.tls.selected_alpn_protocol() == "h2", 1
        if self.is_http2:
            self.tls.sendall(PREFACE + frame(SETTINGS, 0, 0))
        self.request()
        if self.is_http2:
            self.tls.sendall(frame(SETTINGS, ACK, 0))

    def request(self) -> None:
        self.tls.sendall(frame(HEADERS, END_STREAM_AND_HEADERS, self.stream, HTTP2_HEAD) if self.is_http2 else HTTP1)
        self.stream += 2
        received = b""
        while BODY not in received:
            if not (more := self.tls.recv(4096)):
                raise SystemExit(f"a connection was closed after {received!r}")
            received += more


def main() -> None:
    port, count, protocol = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols([protocol])
    held: list[Connection] = []
    refreshed = time.monotonic()
    while len(held) < count:
        held.append(Connection(context, port))
        if time.monotonic() > refreshed + REFRESH_S:
            refreshed = time.monotonic()
            for connection in held:
                connection.request()
    print("ready", flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    main()
