//! Commands for stored data: files, secrets, volumes, images, backups and exports.

pub(crate) mod backup;
pub(crate) mod certificate;
pub(crate) mod export;
pub(crate) mod export_format;
pub(crate) mod files;
pub(crate) mod image;
pub(crate) mod import;
pub(crate) mod registry;
pub(crate) mod secret;
mod secret_import;
mod secret_text;
pub(crate) mod volume;
