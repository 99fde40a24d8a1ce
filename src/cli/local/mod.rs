//! Local files that commands read and write.

pub(crate) mod env_files;
pub(crate) mod home;
pub(crate) mod input_file;
pub(crate) mod node;
pub(crate) mod output_file;
