//! Safe operations in directories that programs write to, and durable writes of small files. Shell.
//!
//! A program can replace a directory with a symbolic link at any time. Only `beneath` opens and changes files in such
//! directories; the other modules build on it.

pub mod beneath;

pub mod archive;
pub mod carry;
pub mod copy;
pub mod durable;
pub mod exchange;
pub mod former;
pub mod layers;
pub mod managed_dir;
pub mod mark;
pub mod quota;
pub mod release;
pub mod remove;
pub mod unwritten;
pub mod upload;
pub mod walk;

pub use beneath::open_left;
