//! Serves other members' requests for the usage of this node's instances. A shell over one stream.
//!
//! The transport admits only members.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;

use super::wire::Question;
use super::{KnownUsage, local};
use crate::handle::NodeHandle;
use crate::logs::serve::StreamError;
use crate::peers;

/// The timeout for a whole request and its response. Longer than any client waits.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// The maximum number of concurrent requests. Each reads at most a few thousand small files.
const ANSWERS_MAX: usize = 16;

/// Serves the other members' usage requests.
pub struct UsageServer {
    node: NodeHandle,
    known: KnownUsage,
    space: Semaphore,
}

impl UsageServer {
    pub fn new(node: NodeHandle, known: KnownUsage) -> Self {
        Self { node, known, space: Semaphore::new(ANSWERS_MAX) }
    }

    /// Serves one stream. Closes it immediately if too many requests are being served.
    pub async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Send + Unpin) -> Result<(), StreamError> {
        let _place = self.space.try_acquire().map_err(|_| StreamError::Busy)?;
        let answer = async |question: Question| Ok(local::answer(&self.node.view(), &question, &self.known).await);
        peers::respond(stream, ANSWER_WITHIN, answer).await
    }
}
