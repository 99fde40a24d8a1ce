//! The rules of content-addressed storage. Pure.
//!
//! `plan` decides which nodes store which blob; `manifest` splits a blob into pieces and chunks; `swarm` decides which
//! node sends which piece where; `limits` defines a node's disk and bandwidth limits; `inventory` decides what to evict
//! first.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod event;
pub mod inventory;
pub mod limits;
pub mod manifest;
pub mod plan;
pub mod swarm;
