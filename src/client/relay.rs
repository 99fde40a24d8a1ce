//! Connections to a node's socket through something else, such as SSH. A shell.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{Client, ClientError, Place};

/// A stream of bytes in both directions.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Carries connections to the socket of a node on another host.
pub trait Relay: Debug + Send + Sync {
    /// Reaches the host, unless that has happened already. The user may have to authenticate, so this does not count
    /// towards the timeout of a request.
    fn open(&self) -> BoxFuture<'_, Result<(), ClientError>>;

    /// Opens a connection to the socket.
    fn connect(&self) -> BoxFuture<'_, Result<Box<dyn Duplex>, ClientError>>;
}

impl Client {
    /// A client for the node behind a relay.
    pub fn relayed(relay: Arc<dyn Relay>, timeout: Duration) -> Self {
        Self::at(Place::Relay(relay), timeout)
    }
}
