//! Carries out the options of routes. A route without any pays for none of this. Shell.

pub(crate) mod bundles;
pub(crate) mod compression;
pub(crate) mod outside;
pub(crate) mod passwords;
pub(crate) mod stored;
