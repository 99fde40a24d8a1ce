//! Safe operations in directories that programs write to, and durable writes of small files. Shell.
//!
//! A program can replace a directory with a symbolic link at any time. A directory is therefore opened once, without
//! following links, and all operations go through that file descriptor.

pub(crate) mod archive;
pub(crate) mod copy;
pub(crate) mod durable;
pub(crate) mod ground;
pub(crate) mod held;
pub(crate) mod quota;
pub(crate) mod remove;
pub(crate) mod walk;
