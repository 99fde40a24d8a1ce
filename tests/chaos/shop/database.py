"""A minimal PostgreSQL client: a clear-text password and one simple query for each connection."""

import os
import socket
import struct

PROTOCOL_VERSION = 3 << 16
PASSWORD_REQUEST = struct.pack("!i", 3)
# Longer than narun holds a connection while no instance is ready.
TIMEOUT_SECONDS = 15


class DatabaseError(OSError):
    pass


def query(statement: str) -> list[str]:
    """Returns the first column of each row, once the statement has been committed."""
    host, port = os.environ["DATABASE"].split(":")
    with socket.create_connection((host, int(port)), TIMEOUT_SECONDS) as connection, connection.makefile("rb") as reply:

        def send(kind: bytes, body: bytes) -> None:
            connection.sendall(kind + struct.pack("!i", len(body) + 4) + body)

        send(b"", struct.pack("!i", PROTOCOL_VERSION) + b"user\0shop\0database\0postgres\0\0")
        rows = []
        is_sent = False
        while len(header := reply.read(5)) == 5:
            kind, length = struct.unpack("!ci", header)
            body = reply.read(length - 4)
            if kind == b"R" and body == PASSWORD_REQUEST:
                send(b"p", os.environ["DATABASE_PASSWORD"].encode() + b"\0")
            elif kind == b"E":
                raise DatabaseError(next(field[1:] for field in body.decode().split("\0") if field.startswith("M")))
            elif kind == b"D":
                (size,) = struct.unpack_from("!i", body, 2)
                rows.append(body[6 : 6 + size].decode())
            elif kind == b"Z" and is_sent:
                send(b"X", b"")
                return rows
            elif kind == b"Z":
                send(b"Q", statement.encode() + b"\0")
                is_sent = True
    raise DatabaseError("connection closed")
