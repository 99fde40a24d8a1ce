//! Output, prompts, tables and the user's terminal.

pub(crate) mod attach;
pub(crate) mod confirm;
pub(crate) mod escape;
pub(crate) mod failure;
pub(crate) mod impact;
pub(crate) mod output;
pub(crate) mod own_terminal;
pub(crate) mod progress;
pub(crate) mod screen_state;
pub(crate) mod table;
pub(crate) mod target;
pub(crate) mod words;
