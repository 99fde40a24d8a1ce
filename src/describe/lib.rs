//! Descriptions of objects that both the API and the CLI produce, so that the CLI need not import the server. Pure.
//!
//! `words`, `slots` and `why` turn the API's wire types into text. `buckets`, `files` and `images` turn stored objects
//! into wire types.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod backups;
#[cfg(feature = "buckets")]
pub mod buckets;
pub mod files;
pub mod images;
pub mod slots;
pub mod why;
pub mod words;

#[cfg(any(test, feature = "testing"))]
pub mod samples;
