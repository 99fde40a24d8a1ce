"""What a seed chooses once for a cluster."""

from dataclasses import dataclass, replace
from random import Random


@dataclass(frozen=True)
class Settings:
    hosts: int
    ingress_hosts: int
    starts_on_release: bool
    replicas: int
    order: str | None
    # The size of what the build creates. Without an asset, the app has no build.
    asset_bytes: int
    worker_host: str | None
    backup_to: tuple[str, ...]
    has_failover: bool
    secrets_file: str
    mounts_config: bool
    has_staging: bool
    slow_request_seconds: int

    @staticmethod
    def draw(random: Random) -> "Settings":
        hosts = random.choice((3, 3, 4, 5))
        settings = Settings(
            hosts=hosts,
            ingress_hosts=random.choice((2, 2, 3)),
            starts_on_release=random.random() < 0.2,
            replicas=random.choice((1, 1, 2, 3)),
            order=random.choice((None, "start-first")),
            asset_bytes=random.choice((0, 10_000, 5_000_000)),
            worker_host=random.choice((None, f"h{hosts}")),
            backup_to=random.choice((("first",), ("nodes", "first"), ("first", "second"))),
            has_failover=random.random() < 0.35,
            secrets_file=random.choice((".env", "config/production.env")),
            mounts_config=random.random() < 0.3,
            has_staging=random.random() < 0.2,
            slow_request_seconds=random.choice((2, 4, 8)),
        )
        if settings.starts_on_release:
            # 0.13.0 uploads the secrets in these layouts, and its services stay stop-first by default.
            return replace(settings, order="start-first", mounts_config=False, has_staging=False)
        return settings
