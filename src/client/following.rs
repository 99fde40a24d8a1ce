//! Keeps following a change while the connection to the node is broken. Shell.
//!
//! A command that has changed something and waits for the outcome must not report a failure because it cannot ask. Its
//! reads are therefore repeated. If the node stays away, or a change gets no response, the outcome is called unknown.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::{Client, ClientError};

/// The pause between two attempts to reach the node.
const RETRY_AFTER: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Following {
    within: Duration,
    tell: fn(&str),
    has_responded: AtomicBool,
    has_changed: AtomicBool,
}

impl ClientError {
    /// Whether a request has got no response, so that the node may or may not have received it.
    pub fn is_disconnection(&self) -> bool {
        matches!(self, Self::NoNode { .. } | Self::TimedOut(_) | Self::Broken(_))
    }
}

impl Client {
    /// Repeats reads for up to `within` while the node is unreachable, once this client has changed something or is
    /// waiting. `tell` gets a line about each interruption.
    pub fn following(self, within: Duration, tell: fn(&str)) -> Self {
        let following = Following { within, tell, has_responded: false.into(), has_changed: false.into() };
        Self { following: Some(Arc::new(following)), ..self }
    }

    /// Undoes [`following`](Self::following), for a caller that expects the node to go away.
    pub fn unfollowing(self) -> Self {
        Self { following: None, ..self }
    }

    /// Sends a change until it gets a response. `change` gets a random number, by which the node recognizes a
    /// repetition. The flag says whether it was sent again.
    pub async fn repeating<T>(
        &self,
        change: impl AsyncFn(&Self, u64) -> Result<T, ClientError>,
    ) -> Result<(T, bool), ClientError> {
        let number = getrandom::u64().map_err(crate::broken)?;
        let (plain, mut attempts) = (self.clone().unfollowing(), 0);
        let Some(following) = &self.following else { return Ok((change(&plain, number).await?, false)) };
        let attempt = || {
            attempts += 1;
            change(&plain, number)
        };
        let is_lost = |error: &ClientError| error.is_disconnection() && !matches!(error, ClientError::TimedOut(_));
        let response = following.repeated(attempt, is_lost).await;
        if let Err(ClientError::TimedOut(_)) = response {
            following.tell_unknown();
        }
        following.has_changed.store(true, Ordering::Relaxed);
        Ok((response?, attempts > 1))
    }
}

impl Following {
    /// Sends a change once.
    pub(crate) async fn change<T>(&self, sent: impl Future<Output = Result<T, ClientError>>) -> Result<T, ClientError> {
        let response = sent.await;
        match &response {
            Ok(_) => self.has_changed.store(true, Ordering::Relaxed),
            Err(ClientError::TimedOut(_) | ClientError::Broken(_)) => self.tell_unknown(),
            Err(_) => {}
        }
        response
    }

    /// Sends a read. `is_held` says that it is a long poll, which a stopping node refuses.
    pub(crate) async fn read<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        is_held: bool,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, ClientError> {
        let is_waiting =
            self.has_changed.load(Ordering::Relaxed) || (is_held && self.has_responded.load(Ordering::Relaxed));
        let is_lost = |error: &ClientError| {
            error.is_disconnection()
                || (is_held && matches!(error, ClientError::Refused(it) if it.code == "unavailable"))
        };
        let response = if is_waiting { self.repeated(attempt, is_lost).await } else { attempt().await };
        self.has_responded.fetch_or(response.is_ok(), Ordering::Relaxed);
        response
    }

    async fn repeated<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        mut attempt: impl FnMut() -> F,
        is_lost: impl Fn(&ClientError) -> bool,
    ) -> Result<T, ClientError> {
        let mut deadline = None;
        loop {
            let error = match attempt().await {
                Err(error) if is_lost(&error) => error,
                response => return response,
            };
            let deadline = *deadline.get_or_insert_with(|| {
                (self.tell)(&format!("{error}; trying again"));
                Instant::now() + self.within
            });
            if Instant::now() >= deadline {
                self.tell_unknown();
                return Err(error);
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    fn tell_unknown(&self) {
        (self.tell)(
            "warning: the outcome is unknown: the cluster may have carried out the request, or may still do so",
        );
    }
}
