//! The bodies of requests and responses, which pass through frame by frame, and their limits. Shell.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use narun_core::traffic::FailureCause;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, Sleep, sleep_until, timeout};

use super::client::{Busy, Client};
use super::connection::LINGER;
use super::exchange::Exchange;
use super::pool::Connection;
use crate::Error;
use crate::rules::refusal::Refusal;
use crate::runs::Lease;

type PollFrame = Poll<Option<Result<Frame<Bytes>, Error>>>;

/// The client's body on its way to the instance. The default is empty.
#[derive(Default)]
pub(super) struct RequestBody(Option<Box<Uploading>>);

struct Uploading {
    body: Incoming,
    bytes_left: u64,
    is_complete: bool,
    busy: Busy,
    upload: Arc<Mutex<Upload>>,
}

/// What a request knows about its body after the body has moved to another task.
struct Upload {
    moved_at: Instant,
    /// The response if the request ends now, unless the instance is to blame.
    fault: Option<Refusal>,
}

impl RequestBody {
    pub(super) fn new(body: Incoming, client: &Arc<Client>) -> Self {
        Self((!body.is_end_stream()).then(|| {
            let upload = Arc::new(Mutex::new(Upload { moved_at: Instant::now(), fault: None }));
            let busy = Busy::new(client.clone());
            Box::new(Uploading { body, bytes_left: u64::MAX, is_complete: false, busy, upload })
        }))
    }

    /// Applies the limits of a route.
    pub(super) fn limit(&mut self, bytes_max: Option<u64>, idle_max: Option<Duration>) -> IdleTimer {
        let upload = self.0.as_mut().map(|uploading| {
            uploading.bytes_left = bytes_max.unwrap_or(u64::MAX);
            uploading.upload.clone()
        });
        IdleTimer { limit: idle_max, moved_at: None, timer: None, upload }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> PollFrame {
        let Some(this) = &mut self.0 else { return Poll::Ready(None) };
        let polled = Pin::new(&mut this.body).poll_frame(cx);
        let mut upload = this.upload.lock();
        upload.fault = polled.is_pending().then_some(Refusal::ClientTimeout);
        let frame = ready!(polled).transpose().inspect_err(|_| upload.fault = Some(Refusal::InvalidBody))?;
        let len = frame.as_ref().and_then(Frame::data_ref).map(|data| data.len() as u64);
        this.is_complete = len.is_none();
        let Some(bytes_left) = this.bytes_left.checked_sub(len.unwrap_or(0)) else {
            upload.fault = Some(Refusal::BodyTooLarge);
            return Poll::Ready(Some(Err("the body is too large".into())));
        };
        this.bytes_left = bytes_left;
        upload.moved_at = Instant::now();
        this.busy.note_progress();
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|this| this.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or(SizeHint::with_exact(0), |this| this.body.size_hint())
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        let Some(mut rest) = self.0.take().filter(|this| !this.is_complete && !this.body.is_end_stream()) else {
            return;
        };
        let mut activity = rest.busy.0.activity();
        activity.has_unread_body = true;
        let is_http2 = activity.is_http2;
        drop(activity);
        // Dropping the body resets its stream. curl 7.88 then reports an error instead of the response.
        if is_http2 && let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move {
                let discard =
                    async { while let Some(Ok(_)) = poll_fn(|cx| Pin::new(&mut rest.body).poll_frame(cx)).await {} };
                let _ = timeout(LINGER, discard).await;
            });
        }
    }
}

/// Expires when neither the request's body nor the response has moved for the route's idle time.
pub(super) struct IdleTimer {
    limit: Option<Duration>,
    /// `None` if the response has moved since the last poll.
    moved_at: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
    upload: Option<Arc<Mutex<Upload>>>,
}

impl IdleTimer {
    pub(super) fn restart(&mut self) {
        self.moved_at = None;
    }

    pub(super) fn poll_expired(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(limit) = self.limit else { return Poll::Pending };
        let moved_at = *self.moved_at.get_or_insert_with(Instant::now);
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(moved_at + limit)));
        loop {
            ready!(timer.as_mut().poll(cx));
            let deadline = self.upload.as_ref().map_or(moved_at, |upload| upload.lock().moved_at.max(moved_at)) + limit;
            if deadline <= timer.deadline() {
                return Poll::Ready(());
            }
            timer.as_mut().reset(deadline);
        }
    }

    /// What the client has done wrong with its body, which includes being the side that is waited for.
    pub(super) fn client_fault(&self) -> Option<Refusal> {
        self.upload.as_ref().and_then(|upload| upload.lock().fault.clone())
    }
}

/// The body of a response, which keeps the request open until hyper has taken the last frame.
pub(super) struct ResponseBody {
    pub(super) source: Source,
    /// `None` if the connection has taken over the exchange.
    pub(super) exchange: Option<Exchange>,
}

pub(super) enum Source {
    Proxy(Bytes),
    Instance(Relayed),
}

/// The body of an instance's response, and what must last as long.
pub(super) struct Relayed {
    pub(super) body: Incoming,
    pub(super) timer: IdleTimer,
    pub(super) connection: Option<Connection>,
    pub(super) _lease: Option<Lease>,
    pub(super) is_complete: bool,
}

/// Why a response ends early.
type Cut = (FailureCause, Error);

impl Relayed {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, Cut>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
            return self.timer.poll_expired(cx).map(|()| Err((FailureCause::Timeout, "the response is idle".into())));
        };
        let frame = frame.transpose().map_err(|error| (FailureCause::BadResponse, Error::from(error)))?;
        self.timer.restart();
        self.is_complete = frame.as_ref().is_none_or(Frame::is_trailers);
        Poll::Ready(Ok(frame))
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> PollFrame {
        let result = match &mut self.source {
            Source::Proxy(bytes) => Ok((!bytes.is_empty()).then(|| Frame::data(std::mem::take(bytes)))),
            Source::Instance(relayed) => ready!(relayed.poll_frame(cx)),
        };
        if let Some(exchange) = &mut self.exchange {
            exchange.busy.note_progress();
            match &result {
                Ok(frame) => exchange.bytes += frame.as_ref().and_then(Frame::data_ref).map_or(0, Bytes::len) as u64,
                Err((cause, _)) => exchange.error = Some(Refusal::Failed(*cause).describe().1),
            }
        }
        Poll::Ready(result.map_err(|(_, error)| error).transpose())
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            Source::Proxy(bytes) => bytes.is_empty(),
            Source::Instance(relayed) => relayed.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            Source::Proxy(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Source::Instance(relayed) => relayed.body.size_hint(),
        }
    }
}

/// Returns the connection to the pool if the response was read to its end.
impl Drop for ResponseBody {
    fn drop(&mut self) {
        if let (Source::Instance(relayed), Some(exchange)) = (&mut self.source, &self.exchange)
            && (relayed.is_complete || relayed.body.is_end_stream())
            && let Some(connection) = relayed.connection.take()
        {
            let client = exchange.client();
            client.ingress.pool.release(client.worker, connection, &client.ingress.tunnels);
        }
    }
}
