"""The API over HTTPS: a list of many services, and the revocation of a token."""

import http.client
import ssl
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from host import Failed, until
from nodes import Cluster, Node
from results import NARUN, STAMP, percentile, record, run_parts, size
from stamps import Stamps

SERVICES = size(1_000, 10)
REQUESTS, RATE = size(500, 16), 100
# The clients take turns. A single client would wait for slow responses, and so fall below the rate.
CLIENTS = 8
MANY_NODES = size(20, 3)
REVOCATIONS = size(5, 1)
PORT_BASE = 8000


class Client(http.client.HTTPSConnection):
    def __init__(self, node: int, token: str) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        super().__init__("127.0.0.1", PORT_BASE + node, timeout=30, context=context)
        self.headers = {"authorization": f"Bearer {token}"}

    def status(self, path: str) -> int:
        self.request("GET", path, headers=self.headers)
        response = self.getresponse()
        response.read()
        return response.status


def with_https(folder: str, count: int) -> Cluster:
    cluster = Cluster(NARUN, folder, count)
    for number, node in enumerate(cluster.nodes):
        node.options["--http"] = f"127.0.0.1:{PORT_BASE + number}"
    return cluster


def new_token(node: Node) -> str:
    return node.cli("token", "create", "--for", "bench", "--role", "read").strip()


def list_services() -> None:
    stamps = Stamps("stamps")
    with with_https("services", 3) as cluster:
        node = cluster.first
        node.deploy_many([{"name": f"s{n}", "args": stamps.args("s", stay=True)} for n in range(SERVICES)], STAMP)
        until(
            "all services are ready", lambda: all(it["ready"] for it in node.get("/v1/status")["services"]), every=0.5
        )
        token, begin = new_token(node), time.monotonic() + 1

        def requests(first: int) -> list[float]:
            seconds = []
            with closing(Client(0, token)) as client:
                client.connect()
                for due in (begin + number / RATE for number in range(first, REQUESTS, CLIENTS)):
                    time.sleep(max(0, due - time.monotonic()))
                    if client.status("/v1/services") != 200:
                        raise Failed("the list of services was refused")
                    seconds.append(time.monotonic() - due)
            return seconds

        with ThreadPoolExecutor(CLIENTS) as pool:
            seconds = [one for client in pool.map(requests, range(CLIENTS)) for one in client]
        for percent in (50, 99):
            record(f"api.list_p{percent}", percentile(seconds, percent), "s")


def time_to_revoke(node: Node) -> float:
    token = new_token(node)
    clients = [Client(number, token) for number in range(MANY_NODES)]
    until("all nodes accept the token", lambda: all(client.status("/v1/version") == 200 for client in clients))
    (listed,) = node.get("/v1/tokens")
    began = time.monotonic()
    node.call("DELETE", f"/v1/tokens/{listed['id']}")
    while clients:
        clients = [client for client in clients if client.status("/v1/version") != 401]
    return time.monotonic() - began


def revocation() -> None:
    with with_https("revocation", MANY_NODES) as cluster:
        record("api.revocation", statistics.median(map(time_to_revoke, cluster.nodes[:REVOCATIONS])), "s")


if __name__ == "__main__":
    run_parts(list_services, revocation)
