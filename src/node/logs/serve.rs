//! Serves other members' requests for this node's logs. A shell over one stream.
//!
//! The transport admits only members. A member that reads slowly holds up only its own response.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Semaphore;

use narun_core::ids::NodeName;

use super::copies::Copies;
use super::wire::{self, Frame, Question, WireError};
use super::{LocalLogs, LogItem, local};
use crate::peers::Duplex;

/// How long a member may take to send its request. It does so right after opening the stream.
const QUESTION_WITHIN: Duration = Duration::from_secs(5);

/// Why a stream of lines failed.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    /// The connection failed or ended early.
    #[error("the stream broke: {0}")]
    Broken(#[from] std::io::Error),
    /// The peer sent an invalid frame.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// Too many requests are being served.
    #[error("too many concurrent requests: the limit is {ANSWERS_MAX}")]
    Busy,
    /// The peer was silent for too long.
    #[error("no data received for {0:?}")]
    Silent(Duration),
}

/// The maximum number of concurrent requests. Each costs one task per log that it reads. A user has a handful open, and
/// every node of a cluster may forward some.
const ANSWERS_MAX: usize = 256;

/// Serves the other members' log requests.
pub struct LogServer {
    logs: Arc<dyn LocalLogs>,
    copies: Copies,
    node: NodeName,
    space: Semaphore,
}

impl LogServer {
    /// Creates a server for the logs of the node named `node`, and for the copies that it holds.
    pub fn new(logs: Arc<dyn LocalLogs>, copies: Copies, node: NodeName) -> Self {
        Self { logs, copies, node, space: Semaphore::new(ANSWERS_MAX) }
    }

    /// Serves one stream until the response is complete or the client disconnects. Closes the stream immediately if too
    /// many requests are being served; the client retries.
    pub async fn serve(&self, mut stream: impl AsyncRead + AsyncWrite + Send + Unpin) -> Result<(), StreamError> {
        let _place = self.space.try_acquire().map_err(|_| StreamError::Busy)?;
        let question: Question = tokio::time::timeout(QUESTION_WITHIN, read_frame(&mut stream))
            .await
            .map_err(|_| StreamError::Silent(QUESTION_WITHIN))??;
        match question.copies {
            Some(_) => self.copies.serve(stream, question).await,
            None => send_items(stream, local::lines(self.logs.clone(), self.node.clone(), question)).await,
        }
    }
}

/// Sends a response until it is complete or the client disconnects.
pub(super) async fn send_items(stream: impl Duplex, mut items: BoxStream<'static, LogItem>) -> Result<(), StreamError> {
    let (mut reading, mut writing) = tokio::io::split(stream);
    let mut rest = [0; 1];
    loop {
        tokio::select! {
            item = items.next() => match item {
                Some(item) => writing.write_all(&wire::encode(&Frame::Item(item))).await?,
                None => break,
            },
            // The client sends nothing more, so a completed read means that it disconnected. This detects that even
            // while there is no line to write.
            _ = reading.read(&mut rest) => return Ok(()),
        }
        // Flush every line, so that it is shown when it is written.
        writing.flush().await?;
    }
    writing.write_all(&wire::encode(&Frame::End)).await?;
    writing.shutdown().await?;
    Ok(())
}

/// Reads one frame.
pub(crate) async fn read_frame<T: for<'b> minicbor::Decode<'b, ()>>(
    stream: &mut (impl AsyncRead + Unpin),
) -> Result<T, StreamError> {
    let mut header = [0; 4];
    stream.read_exact(&mut header).await?;
    let mut body = vec![0; wire::frame_len(header)?];
    stream.read_exact(&mut body).await?;
    Ok(wire::decode(&body)?)
}
