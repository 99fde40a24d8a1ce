"""Brings a new cluster into production."""

from .cluster import Cluster
from .world import World

# It is never due during a run.
BACKUP_SCHEDULE = "0 3 29 2 *"
CLUSTER_TITLE = "production"


def set_up(world: World) -> None:
    settings, cluster, expected = world.settings, world.cluster, world.expected
    (world.directory / "passphrase").write_text("the passphrase of the chaos test")
    cluster.add_hosts({f"h{index + 1}": index < settings.ingress_hosts for index in range(settings.hosts)})
    add_targets(world, cluster)
    configure(world)
    world.app.write(expected.checkout, world.directory / "checkout")
    first = cluster.must("up", world.directory / "checkout").json()
    expected.history[first["revision"]] = expected.checkout
    cluster.must("volume", "snapshot", expected.checkout.names.database_instance)


def add_targets(world: World, cluster: Cluster) -> None:
    for bucket in world.buckets:
        cluster.must("backup-target", "add", bucket, *world.bucket_options(bucket))


def configure(world: World) -> None:
    """Sets what belongs to the cluster and not to the app."""
    world.cluster.must("notify", "add", "operator", "--url", world.webhook.url, "--replace")
    world.cluster.must("backup", "--target", world.buckets[0], "--schedule", BACKUP_SCHEDULE)
    world.cluster.must("settings", "set", "notify.title", CLUSTER_TITLE)
