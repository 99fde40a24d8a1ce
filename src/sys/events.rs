//! How a shell sends its events to the engine without knowing the engine's types. Shell.
//!
//! All shells write into one bounded queue, which keeps their events in order and slows down a shell that is too fast.

use std::fmt;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::mpsc;

/// The receiver is gone: the node is stopping.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Closed;

/// Reserved space in the queue. Calling it sends one event without waiting.
pub type Permit<'a, E> = Box<dyn FnOnce(E) + Send + 'a>;

/// Sends events of type `E` into a queue of any type that `E` converts to.
pub struct EventSender<E>(Arc<dyn Queue<E>>);

impl<E> EventSender<E> {
    /// Waits for space in the queue and sends `event`.
    pub async fn send(&self, event: E) -> Result<(), Closed> {
        self.reserve().await.map(|permit| permit(event))
    }

    /// Waits for space in the queue. Unlike `send`, this loses no event if it is cancelled.
    pub async fn reserve(&self) -> Result<Permit<'_, E>, Closed> {
        self.0.reserve().await
    }
}

impl<E, I: From<E> + Send + 'static> From<mpsc::Sender<I>> for EventSender<E> {
    fn from(sender: mpsc::Sender<I>) -> Self {
        Self(Arc::new(sender))
    }
}

impl<E> Clone for EventSender<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<E> fmt::Debug for EventSender<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EventSender")
    }
}

trait Queue<E>: Send + Sync {
    fn reserve(&self) -> BoxFuture<'_, Result<Permit<'_, E>, Closed>>;
}

impl<E, I: From<E> + Send> Queue<E> for mpsc::Sender<I> {
    fn reserve(&self) -> BoxFuture<'_, Result<Permit<'_, E>, Closed>> {
        async {
            let permit = mpsc::Sender::reserve(self).await.map_err(|_| Closed)?;
            Ok(Box::new(|event: E| permit.send(event.into())) as Permit<'_, E>)
        }
        .boxed()
    }
}
