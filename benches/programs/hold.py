"""hold.py PORT COUNT: sends a request on each of COUNT TLS connections, prints `ready`, and holds them until EOF."""

import socket
import ssl
import sys
import time

from proxies import BODY

# Opening all connections can take longer than a proxy keeps an idle connection, so each is used again after this time.
REFRESH_S = 30


def request(connection: ssl.SSLSocket) -> None:
    connection.sendall(b"GET / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
    received = b""
    while BODY.encode() not in received:
        if not (more := connection.recv(4096)):
            sys.exit(f"a connection was closed after {received!r}")
        received += more


def main() -> None:
    port, count = map(int, sys.argv[1:])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["http/1.1"])
    held: list[ssl.SSLSocket] = []
    refreshed = time.monotonic()
    while len(held) < count:
        plain = socket.create_connection(("127.0.0.1", port), timeout=30)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        held.append(context.wrap_socket(plain))
        request(held[-1])
        if time.monotonic() > refreshed + REFRESH_S:
            refreshed = time.monotonic()
            for connection in held:
                request(connection)
    print("ready", flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    main()
