//! Snapshots of volumes, and backups of a cluster.
