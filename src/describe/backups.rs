//! The parts of a backup of the cluster. Pure.

/// The files of a backup.
pub const EXPORT: &str = "export.tar";
pub const IDENTITY: &str = "identity.txt";
/// A `Configuration`. Backups of 0.13.0 have none.
pub const CONFIGURATION: &str = "configuration.cbor";

/// The kind, name and advice of what a backup omits if it was made, or is restored, by a node of 0.13.0.
pub const NO_CONFIGURATION: [&str; 3] = [
    "configuration",
    "settings, targets, labels and tokens",
    "0.13.0 does not back up or restore them; set them again",
];
