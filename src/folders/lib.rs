//! Safe operations in directories that programs write to, and durable writes of small files. Shell.
//!
//! A program can replace a directory with a symbolic link at any time. Only `beneath` opens and changes files in such
//! directories; the other modules build on it.

// The modules that a client shares with a node have helpers that only the node uses.
#![cfg_attr(not(feature = "host"), allow(dead_code))]

pub mod beneath;

pub mod archive;
#[cfg(feature = "host")]
pub mod carry;
pub mod copy;
pub mod durable;
pub mod exchange;
#[cfg(feature = "host")]
pub mod former;
#[cfg(feature = "host")]
pub mod layers;
#[cfg(feature = "host")]
pub mod managed_dir;
#[cfg(feature = "host")]
pub mod mark;
#[cfg(feature = "host")]
pub mod quota;
pub mod release;
pub mod remove;
#[cfg(feature = "host")]
pub mod unwritten;
#[cfg(feature = "host")]
pub mod upload;
pub mod walk;

pub use beneath::open_left;
