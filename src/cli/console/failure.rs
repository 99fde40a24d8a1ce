//! Command failures and their exit codes. Pure, except for `report`.

use std::fmt::Display;
use std::io::{IsTerminal, Write};
use std::process::ExitCode;

use narun_client::ClientError;

use super::output::plain;
use crate::ssh::destination::SCHEME;

/// The request was refused or failed.
const EXIT_FAILED: u8 = 1;
/// The command line is invalid.
const EXIT_USAGE: u8 = 2;
/// No node was reachable.
const EXIT_NO_NODE: u8 = 3;

/// Why a command did not succeed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// A usage error from clap, or requested help or version output.
    Clap(clap::Error),
    /// An error message with its exit code.
    Said { code: u8, message: String, hint: Option<String> },
    /// The user's program exited with this code. It has printed its own errors.
    Ended(u8),
    /// Standard output was closed, as with `| head`. This is not an error.
    NoReader,
}

impl Failure {
    /// The request was refused or failed.
    pub(crate) fn failed(message: impl Display) -> Self {
        Self::Said { code: EXIT_FAILED, message: message.to_string(), hint: None }
    }

    /// The command line is invalid.
    pub(crate) fn usage(message: impl Display) -> Self {
        Self::Said { code: EXIT_USAGE, message: message.to_string(), hint: None }
    }

    /// Adds a hint.
    pub(crate) fn hint(mut self, text: impl Display) -> Self {
        if let Self::Said { hint, .. } = &mut self {
            *hint = Some(text.to_string());
        }
        self
    }

    pub(crate) fn code(&self) -> u8 {
        match self {
            Self::Clap(error) if error.use_stderr() => EXIT_USAGE,
            Self::Clap(_) | Self::NoReader => 0,
            Self::Said { code, .. } | Self::Ended(code) => *code,
        }
    }

    /// Whether no node was reachable.
    pub(crate) fn is_out_of_reach(&self) -> bool {
        self.code() == EXIT_NO_NODE
    }

    /// The error message without the hint.
    pub(crate) fn message(&self) -> String {
        match self {
            Self::Said { message, .. } => message.clone(),
            _ => String::new(),
        }
    }

    /// The text for standard error. Empty for clap errors, which clap prints.
    pub(crate) fn text(&self) -> String {
        match self {
            Self::Clap(_) | Self::NoReader | Self::Ended(_) => String::new(),
            Self::Said { message, hint: None, .. } => format!("error: {message}\n"),
            Self::Said { message, hint: Some(hint), .. } => format!("error: {message}\nhint: {hint}\n"),
        }
    }

    /// Prints the failure and returns the exit code. Write errors are ignored, because there is nowhere to report them.
    pub(crate) fn report(&self) -> ExitCode {
        if let Self::Clap(error) = self {
            let _ = error.print();
        }
        let text = plain(&self.text()).into_owned();
        let mut stderr = std::io::stderr().lock();
        let text = match text.strip_prefix("error:") {
            Some(rest) if coloured(stderr.is_terminal()) => format!("\x1b[1;31merror:\x1b[0m{rest}"),
            _ => text,
        };
        let _ = stderr.write_all(text.as_bytes());
        ExitCode::from(self.code())
    }
}

/// Whether to use colour: only on a terminal, and only if `NO_COLOR` is unset or empty (https://no-color.org).
fn coloured(is_terminal: bool) -> bool {
    is_terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let message = error.to_string();
        match error {
            ClientError::Untrusted { .. } => Self::failed(message).hint(
                "was the token created in that cluster? a proxy needs a certificate that this host trusts (set SSL_CERT_FILE to trust others)",
            ),
            ClientError::NoNode { place, cause } if place.starts_with(SCHEME) => {
                let hint = match cause.kind() {
                    std::io::ErrorKind::ConnectionRefused => "`systemctl status narun` on that host shows why",
                    _ => "check that `ssh` logs in there, as root or as a user who may run `sudo`",
                };
                Self::Said { code: EXIT_NO_NODE, message, hint: Some(hint.to_owned()) }
            }
            ClientError::NoNode { place, cause } if place.contains("://") => {
                let hint = match cause.kind() {
                    std::io::ErrorKind::InvalidData => "does that address serve HTTPS?",
                    _ => "run `narun start --http 0.0.0.0:7471` on that host to expose its API",
                };
                Self::Said { code: EXIT_NO_NODE, message, hint: Some(hint.to_owned()) }
            }
            ClientError::NoNode { cause, .. } => {
                let hint = match cause.kind() {
                    _ if std::env::var_os("NARUN_INSTANCE_ID").is_some() => {
                        "programs that narun runs cannot connect to a node: run the command outside the instance"
                            .to_owned()
                    }
                    std::io::ErrorKind::TimedOut => "the node is overloaded or unresponsive; check its log".to_owned(),
                    std::io::ErrorKind::PermissionDenied => {
                        "the node belongs to another user; run as that user, or use sudo".to_owned()
                    }
                    _ if cfg!(node) => "is it running? start this host's node with `narun start`, select a cluster with \
                        `narun context use`, or create one with `narun setup`"
                        .to_owned(),
                    _ => "select a cluster with `narun context add`, or create one with `narun setup`".to_owned(),
                };
                Self::Said { code: EXIT_NO_NODE, message, hint: Some(hint) }
            }
            ClientError::Refused(words) => Self::Said { code: EXIT_FAILED, message, hint: words.hint },
            ClientError::TimedOut(_) => Self::failed(message).hint("use --timeout to wait longer"),
            ClientError::Broken(_) => Self::failed(message),
        }
    }
}
