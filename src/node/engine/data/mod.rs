//! Data that instances use or leave behind: shared files, secrets, volumes and logs. Pure.

pub(crate) mod files;
pub(crate) mod leftovers;
pub(crate) mod secrets;
pub mod transfers;
pub(crate) mod volume_deletion;
pub(crate) mod volumes;
