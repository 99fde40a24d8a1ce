"""The servers in the network namespace beyond a side's host: one for HTTP, and two for DNS."""

import socket
import struct
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from chaos.system import spawn

# The host's gateway and name server.
ADDRESS = "192.0.2.1"
HTTP_PORT = 80
OTHER_NAME_SERVER = "192.0.2.53"
# Each name server resolves only this name, to its own address. The result therefore shows which server was used.
NAME = b"\x07outside\x07example\x04test\x00"

HEADER_BYTES = 12
TYPE_A = b"\x00\x01"
# A response, with recursion desired and available.
RESPONSE_FLAGS = 0x8180
NXDOMAIN = 3
POINTER_TO_QUESTION = 0xC000 | HEADER_BYTES


class Greeter(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(f"outside, called by {self.client_address[0]}\n".encode())


def dns_response(query: bytes, address: str) -> bytes:
    name_end = query.index(0, HEADER_BYTES) + 1
    is_known = query[HEADER_BYTES:name_end].lower() == NAME
    answer = b""
    if is_known and query[name_end : name_end + 2] == TYPE_A:
        answer = struct.pack("!HHHIH", POINTER_TO_QUESTION, 1, 1, 0, 4) + socket.inet_aton(address)
    header = query[:2] + struct.pack("!5H", RESPONSE_FLAGS | (0 if is_known else NXDOMAIN), 1, bool(answer), 0, 0)
    return header + query[HEADER_BYTES : name_end + 4] + answer


def serve_dns(listener: socket.socket) -> None:
    while True:
        query, client = listener.recvfrom(4096)
        listener.sendto(dns_response(query, listener.getsockname()[0]), client)


def main() -> None:
    for address in (ADDRESS, OTHER_NAME_SERVER):
        listener = socket.socket(type=socket.SOCK_DGRAM)
        listener.bind((address, 53))
        spawn(serve_dns, listener)
    ThreadingHTTPServer((ADDRESS, HTTP_PORT), Greeter).serve_forever()


if __name__ == "__main__":
    main()
