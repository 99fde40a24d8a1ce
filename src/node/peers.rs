//! Requests to other members, each on a stream of its own. Shell.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use minicbor::{Decode, Encode};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::timeout;

use narun_core::ids::NodeKey;
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_gossip::transport::{OpenError, Protocol, Stream, Transport};

use crate::logs::serve::{StreamError, read_frame};
use crate::logs::wire::encode;

/// A stream of bytes to a peer.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Opens streams to members.
pub trait Peers: Send + Sync + 'static {
    fn connect(&self, node: NodeKey, protocol: Protocol) -> BoxFuture<'_, Result<Box<dyn Duplex>, ShellError>>;
}

impl Peers for Transport {
    fn connect(&self, node: NodeKey, protocol: Protocol) -> BoxFuture<'_, Result<Box<dyn Duplex>, ShellError>> {
        Box::pin(async move {
            match self.open(node, protocol).await {
                Ok(stream) => Ok(Box::new(stream) as Box<dyn Duplex>),
                Err(OpenError::Unsupported(_)) => {
                    Err(temporary!("it is starting, or runs an earlier version of narun"))
                }
                Err(error @ OpenError::Newer(_)) => Err(ShellError::permanent(error)),
                Err(error) => Err(ShellError::temporary(error)),
            }
        })
    }
}

/// Sends the request that starts a stream.
pub async fn send(stream: &mut dyn Duplex, request: &(impl Encode<()> + Sync)) -> Result<(), ShellError> {
    let sent = stream.write_all(&encode(request)).await.and(stream.flush().await);
    sent.map_err(|error| ShellError::temporary(StreamError::from(error)))
}

/// Sends a request that has one response.
pub async fn call<T: for<'b> Decode<'b, ()>>(
    peers: &dyn Peers,
    node: NodeKey,
    protocol: Protocol,
    request: &(impl Encode<()> + Sync),
) -> Result<T, ShellError> {
    let mut stream = peers.connect(node, protocol).await?;
    send(stream.as_mut(), request).await?;
    read_frame(&mut stream).await.map_err(ShellError::temporary)
}

/// Fails if an operation takes longer than `limit`.
pub async fn within<T>(
    limit: Duration,
    operation: impl Future<Output = Result<T, ShellError>>,
) -> Result<T, ShellError> {
    timeout(limit, operation).await.unwrap_or_else(|_| Err(temporary!("no answer within {} s", limit.as_secs())))
}

/// Serves a [`call`] within a time limit. After a failure, the caller finds the stream closed.
pub async fn respond<T: for<'b> Decode<'b, ()>, R: Encode<()>, F: Future<Output = Result<R, ShellError>>>(
    mut stream: impl Duplex,
    limit: Duration,
    handler: impl FnOnce(T) -> F,
) -> Result<(), StreamError> {
    let serve = async {
        let handling = handler(read_frame(&mut stream).await?);
        let response = encode(&handling.await.map_err(std::io::Error::other)?);
        stream.write_all(&response).await?;
        Ok(stream.shutdown().await?)
    };
    timeout(limit, serve).await.unwrap_or(Err(StreamError::Silent(limit)))
}

/// Serves each stream of a protocol in a task, until the transport stops. The transport limits their number.
pub async fn serve<S, F>(transport: Transport, protocol: Protocol, server: Arc<S>, handler: fn(Arc<S>, Stream) -> F)
where
    F: Future<Output = Result<(), StreamError>> + Send + 'static,
{
    let (mut incoming, mut tasks) = (transport.accept(protocol), JoinSet::new());
    while let Some((peer, stream)) = incoming.next().await {
        while tasks.try_join_next().is_some() {}
        let serving = handler(server.clone(), stream);
        tasks.spawn(async move {
            if let Err(error) = serving.await {
                tracing::debug!(peer = %peer.short(), ?protocol, %error, "cannot serve a member's request");
            }
        });
    }
}
