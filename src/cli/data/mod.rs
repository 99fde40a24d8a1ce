//! Commands for stored data: files, secrets, volumes, images, backups and exports.

pub(crate) mod backup;
mod backup_choice;
pub(crate) mod backup_target;
mod bucket;
pub(crate) mod certificate;
mod cluster_backup;
pub(crate) mod export;
pub(crate) mod export_format;
pub(crate) mod files;
pub(crate) mod image;
pub(crate) mod import;
pub(crate) mod registry;
pub(crate) mod secret;
mod secret_import;
mod secret_text;
mod snapshots;
pub(crate) mod state;
pub(crate) mod volume;
mod volume_copy;
mod volume_restore;
pub(crate) mod volume_transfer;
