"""The configurations of the backend and of the other proxies.

Each proxy keeps its connections to the backend, sets X-Forwarded-For, and uses all CPUs. It writes no access log unless
that is requested.
"""

import json
import shutil
from collections.abc import Callable
from pathlib import Path

HTTP, HTTPS, BACKEND = 9080, 9443, 9000
CONNECTIONS_MAX = 12_000
BODY = "hello, world"

NGINX_TEMP = " ".join(f"{kind}_temp_path tmp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))


def backend(port: int | None = None) -> str:
    """A script that runs nginx as an instance of narun, and also listens on `port`. SIGTERM drops its connections."""
    listen = f"listen 127.0.0.1:{port};" if port else ""
    return f"""#!/bin/sh
cat >"$NARUN_RUN_ID.conf" <<END
daemon off; master_process off; pid $NARUN_RUN_ID.pid; error_log stderr;
events {{ worker_connections 4096; }}
http {{
  access_log off; keepalive_requests 100000000; {NGINX_TEMP}
  server {{ listen 127.0.0.1:$NARUN_PORT_HTTP; {listen} return 200 "{BODY}"; }}
}}
END
exec {shutil.which("nginx")} -e stderr -p . -c "$NARUN_RUN_ID.conf"
"""


def nginx(folder: Path, pem: Path, has_log: bool = False) -> list[str]:
    # As in narun, the lines are written in batches.
    log = "access.log combined buffer=64k flush=1s" if has_log else "off"
    (folder / "nginx.conf").write_text(f"""
daemon off; pid nginx.pid; worker_processes auto;
events {{ worker_connections {CONNECTIONS_MAX}; }}
http {{
  access_log {log}; keepalive_requests 100000000; {NGINX_TEMP}
  upstream backend {{ server 127.0.0.1:{BACKEND}; keepalive 256; keepalive_requests 100000000; }}
  server {{
    listen 127.0.0.1:{HTTP}; listen 127.0.0.1:{HTTPS} ssl http2;
    ssl_certificate {pem}; ssl_certificate_key {pem}; ssl_protocols TLSv1.2 TLSv1.3;
    location / {{
      proxy_pass http://backend; proxy_http_version 1.1; proxy_set_header Connection "";
      proxy_set_header Host $host; proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
    }}
  }}
}}
""")
    return ["nginx", "-e", "stderr", "-p", str(folder), "-c", "nginx.conf"]


def haproxy(folder: Path, pem: Path) -> list[str]:
    (folder / "haproxy.cfg").write_text(f"""
global
  no strict-limits
  maxconn {CONNECTIONS_MAX}
listen site
  mode http
  timeout connect 5s
  timeout client 75s
  timeout server 75s
  option forwardfor
  http-reuse always
  bind 127.0.0.1:{HTTP}
  bind 127.0.0.1:{HTTPS} ssl crt {pem} alpn h2,http/1.1
  server backend 127.0.0.1:{BACKEND}
""")
    return ["haproxy", "-db", "-f", str(folder / "haproxy.cfg")]


def caddy(folder: Path, pem: Path) -> list[str]:
    routes = [{"handle": [{"handler": "reverse_proxy", "upstreams": [{"dial": f"127.0.0.1:{BACKEND}"}]}]}]
    common: dict[str, object] = {"routes": routes, "automatic_https": {"disable": True}, "protocols": ["h1", "h2"]}
    servers: dict[str, dict[str, object]] = {
        "plain": {"listen": [f"127.0.0.1:{HTTP}"], **common},
        "tls": {"listen": [f"127.0.0.1:{HTTPS}"], "tls_connection_policies": [{}], **common},
    }
    tls = {"certificates": {"load_files": [{"certificate": str(pem), "key": str(pem)}]}}
    config = {"admin": {"disabled": True}, "apps": {"http": {"servers": servers}, "tls": tls}}
    (folder / "caddy.json").write_text(json.dumps(config))
    return ["caddy", "run", "--config", str(folder / "caddy.json")]


ALL: dict[str, Callable[[Path, Path], list[str]]] = {"nginx": nginx, "HAProxy": haproxy, "Caddy": caddy}
