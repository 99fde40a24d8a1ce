//! The failure of an operation on the host or the network. Pure.

use std::fmt::Display;

use crate::refusal::{Refusal, RefusalCode};

/// Why a shell's operation failed, as a message for users. [`temporary!`](crate::temporary) and
/// [`permanent!`](crate::permanent) format one.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ShellError {
    /// The cause is a peer, the network or the state of the host, so a retry may help.
    #[error("{0}")]
    Temporary(String),
    /// The cause is the input or the configuration, so a retry fails in the same way.
    #[error("{0}")]
    Permanent(String),
}

impl ShellError {
    pub fn temporary(cause: impl Display) -> Self {
        Self::Temporary(cause.to_string())
    }

    pub fn permanent(cause: impl Display) -> Self {
        Self::Permanent(cause.to_string())
    }

    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::Temporary(_))
    }

    /// Puts the operation that has failed before the cause.
    #[must_use]
    pub fn context(self, operation: impl Display) -> Self {
        let message = format!("{operation}: {self}");
        if self.is_temporary() { Self::Temporary(message) } else { Self::Permanent(message) }
    }
}

/// Parsers return their errors as text, and parsing is not worth a retry.
impl From<String> for ShellError {
    fn from(mistake: String) -> Self {
        Self::Permanent(mistake)
    }
}

impl From<Refusal> for ShellError {
    fn from(refusal: Refusal) -> Self {
        match refusal.code {
            RefusalCode::Unavailable | RefusalCode::TimedOut => Self::Temporary(refusal.message),
            _ => Self::Permanent(refusal.message),
        }
    }
}

#[macro_export]
macro_rules! temporary {
    ($($format:tt)*) => { $crate::shell_error::ShellError::Temporary(format!($($format)*)) };
}

#[macro_export]
macro_rules! permanent {
    ($($format:tt)*) => { $crate::shell_error::ShellError::Permanent(format!($($format)*)) };
}
