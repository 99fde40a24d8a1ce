//! Sends requests of one signal to the OTLP receiver, and reports lasting failures as a problem. Shell.
//!
//! No text of a response is logged or shown, because it could repeat a header.

use std::io::Read;
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE};
use hyper::{Request, StatusCode};
use prost::Message;
use tokio::time::{Instant, timeout};

use narun_client::web::{Web, retry_after};
use narun_core::permanent;
use narun_core::shell_error::ShellError;
use narun_engine::settings::otlp::{Signal, parse_headers};
use narun_engine::settings::{Setting, SettingsView};
use narun_node::host_watch::ProblemSlot;
use narun_sys::blocking;

use crate::Exporter;
use crate::proto::Response;
use crate::split::halves;

/// The time limit of a request. OpenTelemetry's exporters allow 10 s, for smaller requests.
const SENT_WITHIN: Duration = Duration::from_secs(20);

/// The maximum length of a response, in bytes. Real ones are empty or a sentence.
const RESPONSE_LEN_MAX: usize = 4 << 20;

/// The longest pause that a receiver can request with `Retry-After`.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// How long requests must fail before that is a problem. A receiver restarts in less time.
const PROBLEM_AFTER: Duration = Duration::from_secs(10);

/// How long rejected data remains a problem, so that an operator sees it.
const LOSS_SHOWN_FOR: Duration = Duration::from_secs(600);

/// A request above this size is also halved after status 400, which some receivers use for their size limit.
const HALVED_ABOVE: usize = 64 << 10;

/// Why the receiver does not have a request.
#[derive(Debug)]
pub(crate) enum Failure {
    /// There was no response, or no request could be made.
    Unsent(String),
    Status {
        status: StatusCode,
        retry_after: Option<Duration>,
    },
}

pub(crate) struct Receiver {
    exporter: Exporter,
    signal: Signal,
    /// Made at its first use, because it loads the host's CAs.
    web: Option<Web>,
    /// The settings of the last request.
    settings: Arc<SettingsView>,
    failing: (ProblemSlot, Option<Instant>),
    losing: (ProblemSlot, Option<Instant>),
}

/// Compresses the body of a request. Every OTLP receiver must accept gzip.
pub(crate) fn gzip(body: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(body).and_then(|()| encoder.finish()).expect("writing into memory cannot fail")
}

impl Failure {
    /// Whether the receiver blames the request's content.
    fn is_invalid(&self) -> bool {
        matches!(self, Self::Status { status, .. } if matches!(status.as_u16(), 400 | 413 | 422))
    }

    /// Whether the receiver has failed in a way that OTLP does not expect to pass.
    pub(crate) fn is_server_error(&self) -> bool {
        matches!(self, Self::Status { status, .. } if status.is_server_error() && !matches!(status.as_u16(), 502..=504))
    }

    pub(crate) fn retry_after(&self) -> Option<Duration> {
        if let Self::Status { retry_after, .. } = self { *retry_after } else { None }
    }

    pub(crate) fn cause(&self) -> String {
        match self {
            Self::Unsent(cause) => cause.clone(),
            Self::Status { status, .. } => format!("HTTP status {status}"),
        }
    }

    fn hint(&self) -> &'static str {
        match self {
            Self::Status { status, .. } if matches!(status.as_u16(), 401 | 403) => "check the setting `otlp.headers`",
            Self::Status { status, .. } if matches!(status.as_u16(), 404 | 405) => {
                "check the path in `otlp.endpoint`, or remove the signal from `otlp.signals`"
            }
            _ => "check the receiver, and that `otlp.endpoint` names its HTTP port (4318, not 4317)",
        }
    }
}

impl Receiver {
    pub(crate) fn new(exporter: &Exporter, signal: Signal) -> Self {
        let (failing, losing) = ((exporter.problems.slot(), None), (exporter.problems.slot(), None));
        let settings = exporter.view().settings.clone();
        Self { exporter: exporter.clone(), signal, web: None, settings, failing, losing }
    }

    /// Sends compressed requests from the last to the first, and leaves those that must be sent again. A request that
    /// is too large is halved, and one that is invalid is dropped.
    pub(crate) async fn send_all(&mut self, requests: &mut Vec<Vec<u8>>) -> Result<(), Failure> {
        while let Some(body) = requests.pop() {
            let Err(failure) = self.send(body.clone()).await else { continue };
            // A server that is no OTLP receiver may also respond with 400, but it does so for an empty request too.
            if !failure.is_invalid() || self.send(gzip(&[])).await.is_err() {
                requests.push(body);
                return Err(failure);
            }
            let is_too_large = matches!(failure, Failure::Status { status: StatusCode::PAYLOAD_TOO_LARGE, .. });
            requests.push(body);
            if !halve_last(requests, is_too_large).await {
                requests.pop();
                self.lost(&failure.cause());
            }
        }
        Ok(())
    }

    async fn send(&mut self, body: Vec<u8>) -> Result<(), Failure> {
        self.settings = self.exporter.view().settings.clone();
        let sent = self.post(body).await;
        let (problem, since) = &mut self.failing;
        match &sent {
            Ok(_) => {
                *since = None;
                problem.clear();
            }
            Err(failure) if since.get_or_insert_with(Instant::now).elapsed() >= PROBLEM_AFTER => {
                let message = format!("{}: {}", self.signal.export_problem(), failure.cause());
                problem.set(message, format!("{}; narun keeps retrying", failure.hint()));
            }
            Err(_) => {}
        }
        match sent? {
            ..=0 => {}
            count => self.lost(&format!("{count} of one request")),
        }
        Ok(())
    }

    /// Reports that the receiver has rejected data for good.
    pub(crate) fn lost(&mut self, what: &str) {
        let message = format!("the OTLP receiver rejected {}: {what}", self.signal.word());
        let hint = "the data is not sent again; the receiver's own log has the reason";
        self.losing.0.set(message, hint.to_owned());
        self.losing.1 = Some(Instant::now());
    }

    /// Waits for at most `pause`. A change of the settings ends the pause, because it may fix a failure.
    pub(crate) async fn pause(&mut self, pause: Duration) {
        if self.losing.1.take_if(|at| at.elapsed() >= LOSS_SHOWN_FOR).is_some() {
            self.losing.0.clear();
        }
        let Self { exporter: Exporter { views, .. }, settings, .. } = self;
        let change = async {
            if views.wait_for(|view| !Arc::ptr_eq(&view.settings, settings)).await.is_err() {
                // The node is stopping.
                std::future::pending::<()>().await;
            }
        };
        let _ = timeout(pause, change).await;
        self.settings = self.exporter.view().settings.clone();
    }

    /// Returns the number of items that the receiver has rejected.
    async fn post(&mut self, body: Vec<u8>) -> Result<i64, Failure> {
        let request = self.request(body).map_err(|error| Failure::Unsent(error.to_string()))?;
        let web = match self.web.take() {
            Some(web) => web,
            None => blocking(|| Web::trusting(Vec::new())).await.map_err(Failure::Unsent)?,
        };
        let response = timeout(SENT_WITHIN, self.web.insert(web).request(request, RESPONSE_LEN_MAX)).await;
        let response = response.unwrap_or_else(|_| Err(format!("no response within {} s", SENT_WITHIN.as_secs())));
        let (head, body) = response.map_err(Failure::Unsent)?.into_parts();
        if head.status.is_success() {
            return Ok(Response::decode(body).map_or(0, |response| response.partial_success.rejected));
        }
        let retry_after = retry_after(&head.headers, SystemTime::now()).map(|pause| pause.min(RETRY_AFTER_MAX));
        Err(Failure::Status { status: head.status, retry_after })
    }

    fn request(&self, body: Vec<u8>) -> Result<Request<Vec<u8>>, ShellError> {
        let SettingsView { own, assigned, sealed } = &*self.settings;
        let endpoint = own.text(Setting::OtlpEndpoint).ok_or_else(|| permanent!("`otlp.endpoint` is not set"))?;
        let mut request = Request::post(format!("{}/v1/{}", endpoint.trim_end_matches('/'), self.signal.word()))
            .header(CONTENT_TYPE, "application/x-protobuf")
            .header(CONTENT_ENCODING, "gzip");
        if assigned.contains_key(&(Setting::OtlpHeaders, None)) {
            let sealed = sealed.get(&Setting::OtlpHeaders);
            let value = sealed.and_then(|it| self.exporter.vault.open(it.name.as_str(), it.version, &it.bytes).ok());
            let value = value.ok_or_else(|| permanent!("this node cannot decrypt `otlp.headers` yet"))?;
            for (name, value) in parse_headers(std::str::from_utf8(value.expose()).unwrap_or_default())? {
                request = request.header(name, value);
            }
        }
        request.body(body).map_err(|_| permanent!("invalid `otlp.endpoint` or `otlp.headers`"))
    }
}

/// Replaces the last of some compressed requests with its halves, if it is large or known to be too large.
pub(crate) async fn halve_last(requests: &mut Vec<Vec<u8>>, is_too_large: bool) -> bool {
    let Some(body) = requests.last().cloned() else { return false };
    let halve = move || {
        let mut request = Vec::new();
        GzDecoder::new(&body[..]).read_to_end(&mut request).ok().filter(|len| is_too_large || *len > HALVED_ABOVE)?;
        Some(halves(&request)?.map(|half| gzip(&half)))
    };
    let Some([first, second]) = blocking(halve).await else { return false };
    requests.pop();
    requests.extend([second, first]);
    true
}
