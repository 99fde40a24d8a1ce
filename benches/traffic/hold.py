#!/usr/bin/env python3
"""Opens TLS connections, sends one request on each, prints `ready`, and keeps them open until its input ends.

hold.py PORT COUNT http/1.1|h2
"""

import socket
import ssl
import sys

BODY = b"hello, world"
HTTP1 = b"GET / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload


# The preface, empty SETTINGS, and HEADERS for `GET https://127.0.0.1/` from HPACK's static table.
HTTP2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0) + frame(1, 5, 1, b"\x82\x87\x84\x01\x09127.0.0.1")
SETTINGS_ACK = frame(4, 1, 0)


def main() -> None:
    port, count, protocol = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols([protocol])
    held: list[ssl.SSLSocket] = []
    for _ in range(count):
        plain = socket.create_connection(("127.0.0.1", port), timeout=30)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection = context.wrap_socket(plain)
        connection.sendall(HTTP2 if protocol == "h2" else HTTP1)
        received = b""
        while BODY not in received:
            if not (more := connection.recv(4096)):
                raise SystemExit(f"connection {len(held)} was closed after {received!r}")
            received += more
        if protocol == "h2":
            connection.sendall(SETTINGS_ACK)
        held.append(connection)
    print("ready", flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    main()
