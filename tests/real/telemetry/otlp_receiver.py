#!/usr/bin/env python3
"""A strict OTLP/HTTP receiver, built on the official message classes.

Usage: otlp_receiver.py FOLDER

Listens on a free loopback port, which it writes to FOLDER/port. Each accepted log record, metric and span becomes a
line of JSON in FOLDER/items, and each response a line in FOLDER/responses. While FOLDER/status exists, every request
gets that status. A request with a log line `poison` gets 400, one with `crash` gets 500, and one without the expected
token gets 401. While FOLDER/limit exists, a request of more bytes after decompression gets 413.
"""

import gzip
import importlib
import json
import sys
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

FOLDER = Path(sys.argv[1])
TOKEN = "Bearer hunter2"
# For each path: the module, the request's class, and the names of its three nested lists.
SIGNALS = {
    "/base/v1/logs": ("logs.v1.logs", "Logs", "resource_logs", "scope_logs", "log_records"),
    "/base/v1/metrics": ("metrics.v1.metrics", "Metrics", "resource_metrics", "scope_metrics", "metrics"),
    "/base/v1/traces": ("trace.v1.trace", "Trace", "resource_spans", "scope_spans", "spans"),
}
json_format = importlib.import_module("google.protobuf.json_format")


def attributes(message: Any) -> dict[str, Any]:
    return {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in message.attributes}


def items(path: str, body: bytes) -> Iterator[dict[str, Any]]:
    module, name, resources, scopes, leaves = SIGNALS[path]
    classes = importlib.import_module(f"opentelemetry.proto.collector.{module}_service_pb2")
    request = getattr(classes, f"Export{name}ServiceRequest").FromString(body)
    size = request.ByteSize()
    request.DiscardUnknownFields()
    if request.ByteSize() != size:
        raise ValueError("a field has an unknown number or the wrong type")
    for resource in getattr(request, resources):
        for scope in getattr(resource, scopes):
            for leaf in getattr(scope, leaves):
                item = json_format.MessageToDict(leaf, preserving_proto_field_name=True)
                item |= {"signal": name.lower(), "resource": attributes(resource.resource)}
                if name != "Metrics":
                    item["attributes"] = attributes(leaf)
                if name == "Trace":
                    item |= {key: getattr(leaf, key).hex() for key in ("trace_id", "span_id", "parent_span_id")}
                yield item


class Handler(BaseHTTPRequestHandler):
    def accept(self, body: bytes) -> int:
        try:
            return int((FOLDER / "status").read_text())
        except (FileNotFoundError, ValueError):
            pass
        if self.headers["Authorization"] != TOKEN:
            return 401
        if (self.headers["Content-Type"], self.headers["Content-Encoding"]) != ("application/x-protobuf", "gzip"):
            return 415
        request, limit = gzip.decompress(body), FOLDER / "limit"
        if limit.exists() and len(request) > int(limit.read_text()):
            return 413
        found = list(items(self.path, request))
        for line, status in [("poison", 400), ("crash", 500)]:
            if any(item.get("body") == {"string_value": line} for item in found):
                return status

        with (FOLDER / "items").open("a") as file:
            file.write("".join(json.dumps(item) + "\n" for item in found))
        return 200

    def do_POST(self) -> None:
        status = self.accept(self.rfile.read(int(self.headers["Content-Length"])))
        # Real receivers repeat credentials in their errors.
        text = b"" if status == 200 else f"refused: {self.headers['Authorization']}".encode()
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)
        with (FOLDER / "responses").open("a") as file:
            file.write(f"{self.path} {status}\n")


if __name__ == "__main__":
    server = HTTPServer(("127.0.0.1", 0), Handler)
    (FOLDER / "port").write_text(f"{server.server_port}\n")
    server.serve_forever()
