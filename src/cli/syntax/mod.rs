//! The command line as text: accepted spellings, suggestions, shell completion and manual pages.

pub(crate) mod complete;
pub(crate) mod completion;
pub(crate) mod dashes;
pub(crate) mod help;
pub(crate) mod man;
#[cfg(all(test, node))]
mod manual;
pub(crate) mod mistyped;
