"""The configurations of the other proxies. Each keeps its connections to the backend, sets X-Forwarded-For, uses all
CPUs, and writes no access log."""

import json
from pathlib import Path

HTTP, HTTPS, BACKEND = 9080, 9443, 9000
CONNECTIONS_MAX = 12_000

NGINX_TEMP = " ".join(f"{kind}_temp_path tmp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))


def nginx(folder: Path, pem: Path) -> list[str]:
    (folder / "nginx.conf").write_text(f"""
daemon off; pid nginx.pid; worker_processes auto;
events {{ worker_connections {CONNECTIONS_MAX}; }}
http {{
  access_log off; keepalive_requests 100000000; {NGINX_TEMP}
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


def traefik(folder: Path, pem: Path) -> list[str]:
    router: dict[str, object] = {"rule": "PathPrefix(`/`)", "service": "backend"}
    http: dict[str, dict[str, dict[str, object]]] = {
        "routers": {
            "plain": {"entryPoints": ["plain"], **router},
            "tls": {"entryPoints": ["tls"], "tls": {}, **router},
        },
        "services": {"backend": {"loadBalancer": {"servers": [{"url": f"http://127.0.0.1:{BACKEND}"}]}}},
    }
    tls = {"stores": {"default": {"defaultCertificate": {"certFile": str(pem), "keyFile": str(pem)}}}}
    (folder / "routes.yaml").write_text(json.dumps({"http": http, "tls": tls}))
    return [
        "traefik",
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
        f"--entrypoints.plain.address=127.0.0.1:{HTTP}",
        f"--entrypoints.tls.address=127.0.0.1:{HTTPS}",
        f"--providers.file.filename={folder / 'routes.yaml'}",
    ]


ALL = {"nginx": nginx, "haproxy": haproxy, "caddy": caddy, "traefik": traefik}
