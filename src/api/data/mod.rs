//! Routes for stored data: blobs, images, shared files, secrets and volumes.

pub(crate) mod blobs;
pub(crate) mod export;
pub(crate) mod files;
pub mod image_names;
pub(crate) mod images;
pub(crate) mod secrets;
pub(crate) mod stores;
pub(crate) mod uploads;
pub(crate) mod volumes;
