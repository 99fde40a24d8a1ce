//! Writes and reads snapshots of volumes, on nodes and in buckets.
