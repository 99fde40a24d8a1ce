"""The faults of narun that the test finds and that are not fixed yet. Any other failure fails the run.

Remove an entry with the fix of its fault. Keep each match so narrow that it cannot hide another fault.
"""

from .matching import ANY, KnownFailure, Match, errors, failed_requests, still_failing, unreported
from .world import Finding

# The operations that may run `narun up`, and those that replace the instances of the routed part.
UP = "deploy.*|broken-.*|change-.*|rename-.*|wrong-.*|rollback"
REPLACES_WEB = "deploy.*|broken-worker|change-.*|rename-.*|rollback|restart|rotate-secret"

NO_DATABASE = r"status 500 database: (\[Errno 104\] Connection reset by peer|connection closed|timed out)"
UNREACHABLE = f"status 50[23]|{NO_DATABASE}"
WRONG_PASSWORD = 'status 500 database: password authentication failed for user "shop"'
OTHER_RELEASE = r"(\w+ has (release|banner|key) \S+ instead of [\w-]+(; )?)+, after `up` has failed with: "
DISCONNECTED = "incomplete response from the node|cannot connect to a node"
UNANNOUNCED = r"\w+ passed its health check while it started or stopped, and failed: "
HEALTHY_BUT_FAILING = rf"\w+ passes its health check and fails every request: {errors(UNREACHABLE)}"

DEPLOYS = (
    KnownFailure(
        "failed-deploy-keeps-new-secret",
        "The secrets of a failed deploy stay in force, so that its rollback fails too.",
        Match(
            "recovery", r"(the part (web|worker)\d* is .*exited with code 1|requests fail: ).*app-failed.*", "wrong-key"
        ),
        Match(
            "version",
            r"(\w+ has key valid-key-\d+ instead of valid-key-\d+(; )?)+, after `up` has failed .*",
            "change-secret",
            ".+",
        ),
        repeat="--seed 1034 --steps 1",
    ),
    KnownFailure(
        "new-secret-skips-migration",
        "`preDeploy` does not run if only a secret has changed, so a wrong password is deployed successfully.",
        Match("recovery", still_failing(WRONG_PASSWORD), "wrong-password"),
        Match("outages", unreported(f"{WRONG_PASSWORD}|{UNREACHABLE}"), "wrong-password"),
        repeat="--seed 107 --steps 3",
    ),
    KnownFailure(
        "up-reverts-rotated-secret",
        "`up` from a checkout with the earlier value undoes a `secret set` without saying so.",
        Match("version", r"(\w+ has key valid-key-\d+ instead of valid-rotated-\d+(; )?)+(, after .*)?", UP, ANY),
        repeat="--seed 1068 --steps 2",
    ),
    KnownFailure(
        "any-secret-restarts-database",
        "All parts get all secrets, so a change of any secret restarts the database.",
        Match("restarts", "the database has restarted with another API_KEY", UP, is_transient=True),
        repeat="--seed 1515 --steps 1",
    ),
    KnownFailure(
        "unreadable-secret-restarts-database",
        "`up` through a node that cannot decrypt a secret stores it again, which restarts all parts.",
        Match("restarts", "the database has restarted after `up` has stored unchanged secrets", UP, is_transient=True),
        repeat="--seed 750365 --steps 2",
    ),
    KnownFailure(
        "failed-deploy-undoes-running-release",
        "A failed deploy returns to the last completed revision, and not to the one that is running.",
        Match(
            "version", OTHER_RELEASE + ".*its rollout continues.* / .* failed and was rolled back.*", "broken-.*", ".+"
        ),
        repeat="--seed 41474 --steps 1",
    ),
    KnownFailure(
        "up-fails-but-deploys",
        "`up` fails if its node needs more than 15 s to fetch a build, and the revision is deployed anyway.",
        Match("version", OTHER_RELEASE + ".*did not respond within 15s.*", UP, ANY),
        Match("progress", "error: the node did not respond within 15s.*", UP),
        repeat="--seed 20793 --steps 1",
    ),
    KnownFailure(
        "disconnected-up-reports-failure",
        "`up` reports a plain failure if its node goes away or stalls, although the rollout continues.",
        Match("version", OTHER_RELEASE + f".*({DISCONNECTED}).*", UP, "reboot|kill-node|node-away"),
        Match("version", OTHER_RELEASE + ".*the node did not respond within .*", UP, "stall"),
        repeat="--seed 1455 --steps 1",
    ),
    KnownFailure(
        "broken-release-takes-site-down",
        "By default, the only replica stops before its broken replacement has become ready.",
        Match(
            "requests",
            failed_requests("status 50[23]", replicas="1"),
            "broken-(crash|hang|unhealthy)",
            settings=lambda settings: not settings.order,
            is_transient=True,
        ),
        repeat="--seed 1452 --steps 1",
    ),
    KnownFailure(
        "renamed-part-stops-at-once",
        "A renamed part with a route is deleted before its successor is ready.",
        # The status is 404 on a node that has only the deletion so far.
        Match("requests", failed_requests("status (404|503)"), "rename-web", is_transient=True),
        repeat="--seed 1535 --steps 1",
    ),
    KnownFailure(
        "removed-part-loses-connect",
        "The instances of a removed part cannot use `connect` while they finish their open requests.",
        # The errors of the previous entry can occur in the same step.
        Match("requests", failed_requests(f"status (404|503)|{NO_DATABASE}"), "rename-web", is_transient=True),
        repeat="--seed 17768 --steps 6",
    ),
    KnownFailure(
        "variable-causes-no-build",
        "A changed variable causes no build, so a value that the build embeds stays old.",
        Match(
            "effect", r"the build embeds banner-\d+ instead of banner-\d+", "change-variable", ANY, is_transient=True
        ),
        repeat="--seed 1055 --steps 1",
    ),
    KnownFailure(
        "other-environment-is-uploaded",
        "A private, git-ignored file with the secrets of another environment becomes part of the release.",
        Match("secrets", "the staging key is in plain text in bin, blobs", is_transient=True),
        repeat="--seed 6013 --steps 0",
    ),
    KnownFailure(
        "files-uploads-secrets-file",
        "`files` uploads the app's own `secretsFile` in plain text.",
        Match(
            "secrets",
            "a secret of the app is in plain text in ((bin|blobs|instances)(, )?)+",
            settings=lambda settings: settings.mounts_config and settings.secrets_file.startswith("config/"),
            is_transient=True,
        ),
        repeat="--seed 1435 --steps 0",
    ),
)

TRAFFIC = (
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
    KnownFailure(
        "default-update-cuts-requests",
        "By default, the only replica is replaced stop-first, which cuts the requests that last over 5 s.",
        Match(
            "requests",
            failed_requests("status 502", "slow write", replicas="1"),
            REPLACES_WEB,
            settings=lambda settings: not settings.order,
            is_transient=True,
        ),
        repeat="--seed 203 --steps 1",
    ),
)

KNOWN = (*DEPLOYS, *TRAFFIC)


def identify(finding: Finding) -> tuple[KnownFailure, Match] | None:
    return next(((known, match) for known in KNOWN for match in known.matches if match.covers(finding)), None)


def can_continue(findings: list[Finding]) -> bool:
    """Whether the cluster is still usable after these findings."""
    return all((known := identify(finding)) and known[1].is_transient for finding in findings)
