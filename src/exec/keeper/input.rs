//! The pipe from which a job reads what a client sends. Shell.
//!
//! The keeper holds the writing end until it learns that the input is complete. A program therefore never takes an
//! input that was cut off for a shorter one: it is killed before it sees the end.

use std::fs::File;

#[derive(Debug, Default)]
pub(super) struct Input {
    pipe: Option<File>,
    /// Whether a client has got the pipe. There is only one, so that nothing is missing between two.
    is_taken: bool,
}

impl Input {
    pub(super) fn new(pipe: Option<File>) -> Self {
        Self { pipe, is_taken: false }
    }

    pub(super) fn take(&mut self) -> Option<File> {
        let copy = self.pipe.as_ref().filter(|_| !self.is_taken)?.try_clone().ok()?;
        self.is_taken = true;
        Some(copy)
    }

    pub(super) fn close(&mut self) {
        self.pipe = None;
    }

    pub(super) fn is_open(&self) -> bool {
        self.pipe.is_some()
    }

    /// Whether a client has begun to write, and has not finished.
    pub(super) fn is_in_use(&self) -> bool {
        self.is_open() && self.is_taken
    }
}
