"""Receives notifications by HTTP and by SMTP with STARTTLS and a login, and prints each as a line of JSON.

  notification_receiver.py FOLDER

FOLDER has `secret`, which signs the webhooks, and `cert.pem` with `key.pem`. Requests fail while it has `down`. The
first line has the ports.
"""

import asyncio
import base64
import email
import email.policy
import hmac
import importlib
import importlib.util
import json
import ssl
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

FOLDER = Path(sys.argv[1])
PRINTING = threading.Lock()


def report(**received: object) -> None:
    with PRINTING:
        print(json.dumps(received), flush=True)


def is_signed(headers: dict[str, str], body: bytes) -> bool:
    """Follows the specification of Standard Webhooks, and also asks its library if that is installed."""
    secret = (FOLDER / "secret").read_text().strip()
    signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
    digest = hmac.digest(base64.b64decode(secret.removeprefix("whsec_")), signed, "sha256")
    is_valid = headers["webhook-signature"] == f"v1,{base64.b64encode(digest).decode()}"
    if is_valid and importlib.util.find_spec("standardwebhooks"):
        importlib.import_module("standardwebhooks").Webhook(secret).verify(body, headers)
    return is_valid


class Http(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        headers = {name.lower(): value for name, value in self.headers.items()}
        status = 503 if (FOLDER / "down").exists() else 204
        if "webhook-id" in headers and not is_signed(headers, body):
            status = 401
        report(path=self.path, method=self.command, status=status, headers=headers, body=body.decode())
        self.send_response(status)
        self.end_headers()

    def do_GET(self) -> None:
        self.do_POST()

    def log_message(self, *_: Any) -> None:
        pass


class Mail:
    async def handle_DATA(self, _server: Any, _session: Any, envelope: Any) -> str:
        mail = email.message_from_bytes(envelope.content, policy=email.policy.default)
        body = bytes(mail.get_payload(decode=True) or b"").decode()
        report(path="mail", status=204, to=envelope.rcpt_tos, subject=str(mail["subject"]), body=body)
        return "250 OK"


async def main() -> None:
    http = HTTPServer(("127.0.0.1", 0), Http)
    threading.Thread(target=http.serve_forever, daemon=True).start()
    smtp = importlib.import_module("aiosmtpd.smtp")
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(FOLDER / "cert.pem", FOLDER / "key.pem")

    def authenticate(*given: Any) -> Any:
        return smtp.AuthResult(success=tuple(given[-1]) == (b"narun", b"hunter2/@"), handled=False)

    options = {"tls_context": tls, "require_starttls": True, "auth_required": True, "authenticator": authenticate}
    loop = asyncio.get_running_loop()

    def session() -> asyncio.Protocol:
        protocol: asyncio.Protocol = smtp.SMTP(Mail(), hostname="test", **options)
        return protocol

    server = await loop.create_server(session, "127.0.0.1", 0)
    report(http=http.server_port, smtp=server.sockets[0].getsockname()[1])
    await server.serve_forever()


asyncio.run(main())
