//! The body of a request on its way to the instance, and the idle limit of an exchange. Shell.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, Sleep, sleep_until, timeout};

use super::body::PollFrame;
use super::client::{Busy, Client};
use super::connection::LINGER;
use crate::options::stored::Stored;
use crate::rules::refusal::Refusal;
use crate::stream::ReadCount;

/// How much of a body is kept in case an HTTP/2 server refuses its stream: the initial window, which is all that can be
/// sent before the server reacts.
const REPLAY_LEN_MAX: usize = 64 << 10;

/// The default is empty.
#[derive(Default)]
pub(super) struct RequestBody {
    uploading: Option<Arc<Mutex<Uploading>>>,
    attempt: u8,
}

struct Uploading {
    /// Taken when the value is dropped.
    body: Option<Incoming>,
    bytes_left: u64,
    is_complete: bool,
    busy: Busy,
    upload: Arc<Mutex<Upload>>,
    /// What must happen before the client is asked for the body.
    gate: Option<BoxFuture<'static, ()>>,
    /// The only attempt that may read the body.
    attempt: u8,
    /// What the attempt has read, and its length, while another attempt is possible.
    sent: Option<(VecDeque<Bytes>, usize)>,
    /// What an earlier attempt has read, and this one has not.
    unsent: VecDeque<Bytes>,
    /// The whole body, once it has been buffered.
    stored: Option<Box<Stored>>,
}

/// What a request knows about its body after the body has moved to another task.
struct Upload {
    moved_at: Instant,
    /// The response if the request ends now, unless the instance is to blame.
    fault: Option<Refusal>,
}

impl RequestBody {
    pub(super) fn new(body: Incoming, client: &Arc<Client>) -> Self {
        let uploading = (!body.is_end_stream()).then(|| Uploading {
            body: Some(body),
            bytes_left: u64::MAX,
            is_complete: false,
            busy: Busy::new(client.clone()),
            upload: Arc::new(Mutex::new(Upload { moved_at: Instant::now(), fault: None })),
            gate: None,
            attempt: 0,
            sent: None,
            unsent: VecDeque::new(),
            stored: None,
        });
        Self { uploading: uploading.map(|uploading| Arc::new(Mutex::new(uploading))), attempt: 0 }
    }

    /// Applies the limits of a route.
    pub(super) fn limit(&mut self, bytes_max: Option<u64>, idle_max: Option<Duration>) -> IdleTimer {
        let upload = self.uploading.as_ref().map(|uploading| {
            let mut uploading = uploading.lock();
            uploading.bytes_left = bytes_max.unwrap_or(u64::MAX);
            uploading.upload.clone()
        });
        IdleTimer { limit: idle_max, moved_at: None, timer: None, upload, witness: None }
    }

    /// Delays the first read of the body, with which hyper tells a waiting client to send it.
    pub(super) fn wait_for(&mut self, gate: BoxFuture<'static, ()>) {
        if let Some(uploading) = &self.uploading {
            uploading.lock().gate = Some(gate);
        }
    }

    /// Makes the body, which has been read to its end, start again from a buffer.
    pub(super) fn replace(&mut self, stored: Stored) {
        if let Some(uploading) = &self.uploading {
            uploading.lock().stored = Some(Box::new(stored));
        }
    }

    /// A second handle, which [`Self::rewind`] can turn into the same body.
    pub(super) fn spare(&self) -> Self {
        self.uploading.iter().for_each(|uploading| uploading.lock().sent = Some(Default::default()));
        Self { uploading: self.uploading.clone(), attempt: self.attempt }
    }

    /// Takes the body from the previous attempt. Returns false if that has read too much of it.
    pub(super) fn rewind(&mut self) -> bool {
        let Some(mut uploading) = self.uploading.as_ref().map(|uploading| uploading.lock()) else { return true };
        let Some((mut sent, _)) = uploading.sent.take() else { return false };
        sent.append(&mut uploading.unsent);
        self.attempt = self.attempt.wrapping_add(1);
        (uploading.unsent, uploading.attempt) = (sent, self.attempt);
        true
    }
}

impl Uploading {
    fn poll_client(&mut self, cx: &mut Context<'_>) -> PollFrame {
        if let Some(stored) = &mut self.stored {
            let chunk = ready!(stored.poll_chunk(cx))?;
            self.upload.lock().moved_at = Instant::now();
            self.busy.note_progress();
            return Poll::Ready(chunk.map(Frame::data).map(Ok));
        }
        if let Some(gate) = &mut self.gate {
            ready!(gate.as_mut().poll(cx));
            self.gate = None;
        }
        let Some(body) = self.body.as_mut().filter(|_| !self.is_complete) else { return Poll::Ready(None) };
        let polled = Pin::new(body).poll_frame(cx);
        let mut upload = self.upload.lock();
        upload.fault = polled.is_pending().then_some(Refusal::ClientTimeout);
        let frame = ready!(polled).transpose().inspect_err(|_| upload.fault = Some(Refusal::InvalidBody))?;
        let len = frame.as_ref().and_then(Frame::data_ref).map(|data| data.len() as u64);
        self.is_complete = len.is_none();
        let Some(bytes_left) = self.bytes_left.checked_sub(len.unwrap_or(0)) else {
            upload.fault = Some(Refusal::BodyTooLarge);
            return Poll::Ready(Some(Err("the body is too large".into())));
        };
        self.bytes_left = bytes_left;
        upload.moved_at = Instant::now();
        self.busy.note_progress();
        Poll::Ready(frame.map(Ok))
    }

    fn remember(&mut self, frame: &Frame<Bytes>) {
        match (&mut self.sent, frame.data_ref()) {
            (Some((sent, len)), Some(data)) if *len <= REPLAY_LEN_MAX => {
                *len += data.len();
                sent.push_back(data.clone());
            }
            _ => self.sent = None,
        }
    }

    fn is_client_done(&self) -> bool {
        self.is_complete || self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = crate::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> PollFrame {
        let Some(mut this) = self.uploading.as_ref().map(|uploading| uploading.lock()) else {
            return Poll::Ready(None);
        };
        if this.attempt != self.attempt {
            return Poll::Ready(Some(Err("another attempt has taken the body".into())));
        }
        let frame = match this.unsent.pop_front() {
            Some(data) => Some(Frame::data(data)),
            None => ready!(this.poll_client(cx)).transpose().inspect_err(|_| this.sent = None)?,
        };
        frame.iter().for_each(|frame| this.remember(frame));
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.uploading.as_ref().map(|this| this.lock()).is_none_or(|this| {
            this.unsent.is_empty()
                && this.is_client_done()
                && this.stored.as_ref().is_none_or(|stored| stored.len() == 0)
        })
    }

    fn size_hint(&self) -> SizeHint {
        let Some(this) = self.uploading.as_ref().map(|this| this.lock()) else { return SizeHint::with_exact(0) };
        let unsent: u64 = this.unsent.iter().map(|data| data.len() as u64).sum();
        let rest = this.stored.as_ref().map(|stored| stored.len()).or_else(|| this.body.as_ref()?.size_hint().exact());
        rest.map_or_else(SizeHint::new, |rest| SizeHint::with_exact(unsent + rest))
    }
}

impl Drop for Uploading {
    fn drop(&mut self) {
        let is_done = self.is_client_done();
        let Some(mut rest) = self.body.take().filter(|_| !is_done) else { return };
        let mut activity = self.busy.0.activity();
        activity.has_unread_body = true;
        let is_http2 = activity.http2_reads.is_some();
        drop(activity);
        // Dropping the body resets its stream. curl 7.88 then reports an error instead of the response.
        if is_http2 && let Ok(runtime) = Handle::try_current() {
            let busy = Busy::new(self.busy.0.clone());
            runtime.spawn(async move {
                let discard =
                    async { while let Some(Ok(_)) = poll_fn(|cx| Pin::new(&mut rest).poll_frame(cx)).await {} };
                let _ = timeout(LINGER, discard).await;
                drop(busy);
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
    /// A stream whose reads also count as movement, and their number when the timer last started.
    witness: Option<(ReadCount, u64)>,
}

impl IdleTimer {
    pub(super) fn restart(&mut self) {
        self.moved_at = None;
    }

    /// Also counts bytes that belong to no body: interim responses, or the pings of a client.
    pub(super) fn set_witness(&mut self, reads: Option<ReadCount>) {
        self.witness = reads.map(|reads| (reads, 0));
    }

    pub(super) fn poll_expired(&mut self, cx: &mut Context<'_>, busy: &Busy) -> Poll<()> {
        let Some(limit) = self.limit else { return Poll::Pending };
        if self.moved_at.is_none() {
            self.has_witnessed();
        }
        loop {
            let moved_at = *self.moved_at.get_or_insert_with(Instant::now);
            let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(moved_at + limit)));
            ready!(timer.as_mut().poll(cx));
            let deadline = self.upload.as_ref().map_or(moved_at, |upload| upload.lock().moved_at.max(moved_at)) + limit;
            if deadline > timer.deadline() {
                timer.as_mut().reset(deadline);
            } else if self.has_witnessed() {
                busy.note_progress();
                self.moved_at = None;
            } else {
                return Poll::Ready(());
            }
        }
    }

    /// Whether the witness has read anything since the last call.
    fn has_witnessed(&mut self) -> bool {
        self.witness.as_mut().is_some_and(|(reads, seen)| std::mem::replace(seen, reads.load(Relaxed)) != *seen)
    }

    /// What the client has done wrong with its body, which includes being the side that is waited for.
    pub(super) fn client_fault(&self) -> Option<Refusal> {
        self.upload.as_ref().and_then(|upload| upload.lock().fault.clone())
    }
}
