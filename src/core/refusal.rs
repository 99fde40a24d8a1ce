//! Why a request was refused. Pure.

use std::fmt;

/// Why a request was rejected. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// A machine-readable code.
    pub code: RefusalCode,
    /// A human-readable message that names the subject.
    pub message: String,
    /// How to fix the problem, if that is not obvious.
    pub hint: Option<String>,
}

impl Refusal {
    /// A refusal without a hint.
    pub fn new(code: RefusalCode, message: impl fmt::Display) -> Self {
        Self { code, message: message.to_string(), hint: None }
    }

    pub fn not_found(message: impl fmt::Display) -> Self {
        Self::new(RefusalCode::NotFound, message)
    }

    pub fn conflict(message: impl fmt::Display) -> Self {
        Self::new(RefusalCode::Conflict, message)
    }

    pub fn invalid(message: impl fmt::Display) -> Self {
        Self::new(RefusalCode::Invalid, message)
    }

    pub fn limit(message: impl fmt::Display) -> Self {
        Self::new(RefusalCode::Limit, message)
    }

    pub fn not_allowed(message: impl fmt::Display) -> Self {
        Self::new(RefusalCode::NotAllowed, message)
    }

    pub fn unavailable(message: impl fmt::Display) -> Self {
        Self::new(RefusalCode::Unavailable, message)
    }

    /// Adds a hint.
    #[must_use]
    pub fn hint(mut self, hint: impl fmt::Display) -> Self {
        self.hint = Some(hint.to_string());
        self
    }
}

/// The kinds of refusal. These are stable error codes of the API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RefusalCode {
    /// The resource does not exist.
    NotFound,
    /// The request conflicts with the current state.
    Conflict,
    /// The request is malformed or impossible.
    Invalid,
    /// A named limit is reached.
    Limit,
    /// The client lacks permission.
    NotAllowed,
    /// The client is not authenticated.
    NoToken,
    /// The change is stored on this node, but too few nodes confirmed it in time.
    TimedOut,
    /// The request cannot be served right now.
    Unavailable,
}

impl RefusalCode {
    /// The code in the API's error responses.
    pub fn word(self) -> &'static str {
        match self {
            Self::NotFound => "not_found",
            Self::Conflict => "conflict",
            Self::Invalid => "invalid",
            Self::Limit => "limit",
            Self::NotAllowed => "not_allowed",
            Self::NoToken => "no_token",
            Self::TimedOut => "timed_out",
            Self::Unavailable => "unavailable",
        }
    }
}
