"""The faults of narun that the test finds and that are not fixed yet. Any other failure fails the run.

Remove an entry with the fix of its fault. Keep each match so narrow that it cannot hide another fault.
"""

from .matching import ANY, KnownFailure, Match, errors, failed_requests, still_failing, unreported
from .world import Finding

NO_DATABASE = r"status 500 database: (\[Errno 104\] Connection reset by peer|connection closed|timed out)"
UNREACHABLE = f"status 50[23]|{NO_DATABASE}"
UNANNOUNCED = r"\w+ passed its health check while it started or stopped, and failed: "
HEALTHY_BUT_FAILING = rf"\w+ passes its health check and fails every request: {errors(UNREACHABLE)}"

KNOWN = (
    KnownFailure(
        "new-ingress-has-no-routes",
        "An ingress node that has just joined passes its health check before it has the routes.",
        Match("ingress", UNANNOUNCED + errors("status 404"), "replace-running-host", is_transient=True),
        repeat=None,
    ),
    KnownFailure(
        "blocked-tunnel-is-no-problem",
        "While a firewall drops the tunnel port, requests fail and `status` has no problem.",
        Match("outages", unreported(UNREACHABLE), ANY, "blocked-tunnel-port", is_transient=True),
        Match("ingress", HEALTHY_BUT_FAILING, ANY, "blocked-tunnel-port", is_transient=True),
        repeat="--seed 1485 --steps 1",
    ),
    KnownFailure(
        "ipv6-listener-is-ready-but-unreachable",
        "A release that listens on `::1` passes its health check, but the proxy connects only to 127.0.0.1.",
        Match("recovery", still_failing("status 502"), "broken-address"),
        Match("outages", unreported("status 50[23]"), "broken-address"),
        repeat="--seed 1205 --steps 1",
    ),
    KnownFailure(
        "stale-ingress-stays-healthy",
        "An ingress node that is cut off or has no node process fails every request, and passes its health check.",
        Match(
            "ingress", HEALTHY_BUT_FAILING, ANY, "partition|blocked-cluster-port|node-down|hung-node", is_transient=True
        ),
        repeat="--seed 33514 --steps 1",
    ),
    KnownFailure(
        "stopping-ingress-cuts-requests",
        "An ingress node that stops or leaves passes its health check to the end, and then cuts open requests.",
        Match(
            "ingress",
            UNANNOUNCED + errors("connection closed|status 50[23]"),
            "stop-host|replace-running-host",
            is_transient=True,
        ),
        repeat="--seed 6949 --steps 1",
    ),
    KnownFailure(
        "dead-proxy-keeps-accepting",
        "A proxy that dies while its node is down is not restarted, and its ports keep accepting connections.",
        Match(
            "ingress",
            r"\w+ accepts connections and does not respond",
            ANY,
            "node-down|hung-node",
            "kill-proxy",
            is_transient=True,
        ),
        repeat="--seed 9775 --steps 1",
    ),
    KnownFailure(
        "packet-loss-fails-requests",
        "The tunnel gives up open requests after 1.5 s of packet loss.",
        Match("requests", failed_requests(f"status 502|{NO_DATABASE}"), fault="packet-loss", is_transient=True),
        repeat="--seed 22137 --steps 1",
    ),
)


def identify(finding: Finding) -> tuple[KnownFailure, Match] | None:
    return next(((known, match) for known in KNOWN for match in known.matches if match.covers(finding)), None)


def can_continue(findings: list[Finding]) -> bool:
    """Whether the cluster is still usable after these findings."""
    return all((known := identify(finding)) and known[1].is_transient for finding in findings)
