//! The archive that `narun export` writes, and that every backup of a cluster has. A shell over the API's client.

pub mod archive;
pub mod choice;
pub mod contents;
pub mod format;

use narun_client::ClientError;

/// Why an export has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The hint is for users of `narun export`.
    #[error("{message}")]
    Failed { message: String, hint: Option<&'static str> },
}

impl Error {
    fn failed(message: impl ToString) -> Self {
        Self::Failed { message: message.to_string(), hint: None }
    }

    fn hint(self, hint: &'static str) -> Self {
        Self::Failed { message: self.to_string(), hint: Some(hint) }
    }
}
