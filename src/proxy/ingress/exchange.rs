//! One request from its head to the end of its response, for the statistics and the access log. Shell.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hyper::StatusCode;
use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use narun_core::paths::Symptom;
use narun_core::traffic::{FailureCause, Route};

use super::client::{Busy, Client};
use super::options::Applied;
use crate::access_log::Line;
use crate::dial::Failed;
use crate::runs::Run;
use crate::statistics::Counters;

/// The status that is recorded if the client leaves before the response, as in nginx.
const CLIENT_LEFT: u16 = 499;

/// A client that leaves after this long has waited in vain. A browser cancels requests sooner when its user moves on.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);

/// Writes its line when it is dropped.
pub(super) struct Exchange {
    pub(super) busy: Busy,
    pub(super) started: Instant,
    /// The run of the last attempt.
    pub(super) run: Option<Arc<Run>>,
    /// The length of the response's body so far.
    pub(super) bytes: u64,
    /// Why the proxy refused the request or cut its response.
    pub(super) error: Option<&'static str>,
    /// `None` for a route without options.
    pub(super) applied: Option<Box<Applied>>,
    status: Option<u16>,
    /// `None` for health checks, and without an access log.
    line: Option<Line>,
    counters: Option<Arc<Counters>>,
}

impl Exchange {
    pub(super) fn new(client: Arc<Client>) -> Self {
        let (busy, started) = (Busy::new(client), Instant::now());
        Self {
            busy,
            started,
            run: None,
            bytes: 0,
            error: None,
            applied: None,
            status: None,
            line: None,
            counters: None,
        }
    }

    pub(super) fn client(&self) -> &Arc<Client> {
        &self.busy.0
    }

    /// Starts the line. It has no query and no header, because those carry tokens.
    pub(super) fn describe(
        &mut self,
        head: &Parts,
        client: &HeaderValue,
        host: Option<&HeaderValue>,
        route: Option<&Route>,
    ) {
        let service = route.and_then(|route| route.service.as_ref());
        let mut path = head.uri.path();
        if route.is_some() && service.is_none() {
            // The API's paths contain names that not every reader of the log may see.
            path = path.match_indices('/').nth(2).map_or(path, |(end, _)| &path[..end]);
        }
        (self.line.insert(Line::new()).text("service", service.map_or("-", |service| service.as_str())))
            .text("client", client)
            .text("method", head.method.as_str())
            .text("host", host.map_or(&b"-"[..], HeaderValue::as_bytes))
            .text("path", path);
    }

    /// Makes the request count for a route.
    pub(super) fn count_in(&mut self, counters: Option<&Arc<Counters>>) {
        self.counters = counters.cloned();
    }

    pub(super) fn count_response(&mut self, status: StatusCode) {
        self.count(status.as_u16());
    }

    pub(super) fn count_failure(&self, failed: Failed) {
        if failed.cause != FailureCause::Maintenance {
            self.count_outcome(Some(Symptom::Proxy(failed.cause)));
        }
        if let Some(counters) = &self.counters {
            counters.count_failure(failed);
        }
    }

    /// Records whether the route has worked. Redirects and refusals say nothing about that.
    pub(super) fn count_outcome(&self, failure: Option<Symptom>) {
        if let Some(counters) = &self.counters {
            counters.count_outcome(failure);
        }
    }

    /// Whether the client has left in the middle of its upload.
    fn has_client_fault(&self) -> bool {
        self.client().activity().has_unread_body
    }

    fn count(&mut self, status: u16) {
        self.status = Some(status);
        if let Some(counters) = &self.counters {
            counters.count_response(status, self.started.elapsed());
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if self.status.is_none() {
            self.count(CLIENT_LEFT);
            if self.started.elapsed() >= ABANDONED_AFTER && !self.has_client_fault() {
                self.count_outcome(Some(Symptom::Abandoned));
            }
        }
        let Some(line) = &mut self.line else { return };
        let micros = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX);
        line.number("status", self.status.unwrap_or(CLIENT_LEFT).into()).number("bytes", self.bytes);
        line.number("ms", micros / 1_000).suffix(b'.', micros % 1_000, 3);
        if let Some(run) = &self.run {
            line.text("instance", run.instance.service.as_str()).suffix(b'-', run.instance.index.into(), 1);
            if let Some(node) = &run.node {
                line.text("node", node.as_str());
            }
        }
        if let Some(Applied { id, user, .. }) = self.applied.as_deref() {
            id.iter().for_each(|id| _ = line.text("id", id));
            user.iter().for_each(|user| _ = line.text("user", user));
        }
        if let Some(error) = self.error {
            line.text("error", error);
        }
        self.busy.0.ingress.log.add(line);
    }
}
