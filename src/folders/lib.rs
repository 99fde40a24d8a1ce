//! Safe operations in directories that programs write to, and durable writes of small files. Shell.
//!
//! A program can replace a directory with a symbolic link at any time. A directory is therefore opened once, without
//! following links, and all operations go through that file descriptor.

pub mod archive;
pub mod copy;
pub mod durable;
pub mod held;
pub mod managed_dir;
pub mod quota;
pub mod remove;
pub mod walk;

mod left;

pub use left::open_left;
