//! Why a request to a registry failed, and what the user can do. Pure.
//!
//! Messages quote only a registry's own error format. Any other body, and the URL of a redirect, may hold secrets.

use std::error::Error;
use std::io;
use std::time::Duration;

use rustls::Error as Tls;
use serde::Deserialize;

use narun_core::oci::Reference;
use narun_core::refusal::Refusal;

use super::Access;
use crate::shown;

/// The pauses between attempts. They outlast a limit on requests per second or a restart, and a user still waits.
const PAUSES: [Duration; 3] = [Duration::from_millis(500), Duration::from_secs(2), Duration::from_secs(5)];

/// The longest `Retry-After` that a pull waits for. It covers a limit on requests per minute.
const PAUSE_MAX: Duration = Duration::from_secs(60);

pub(super) enum Failure {
    /// No connection could be made.
    Unreachable(String),
    /// The server's response to the TLS handshake is not TLS.
    NoTls,
    /// The server's certificate is invalid.
    Untrusted(String),
    /// A connection broke.
    Interrupted(String),
    Denied,
    NotFound,
    /// With the response's `Retry-After`.
    RateLimited(Option<Duration>),
    /// Another HTTP status, and its `Retry-After`.
    Status(u16, Option<Duration>),
    /// Repeating the request cannot help.
    Final(Refusal),
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Final(refusal)
    }
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Self {
        let error = error.without_url();
        match tls_error(&error) {
            Some(Tls::InvalidCertificate(_)) => Self::Untrusted(cause(&error)),
            Some(Tls::InvalidMessage(_)) => Self::NoTls,
            _ if error.is_connect() => Self::Unreachable(cause(&error)),
            _ if error.is_builder() => {
                Refusal::invalid(format!("cannot follow the registry's redirect: {}", cause(&error))).into()
            }
            _ => Self::Interrupted(cause(&error)),
        }
    }
}

/// The error format of the distribution specification.
#[derive(Deserialize)]
struct Envelope {
    errors: Vec<Reported>,
}

#[derive(Deserialize)]
struct Reported {
    code: String,
    message: Option<String>,
}

impl Failure {
    pub(super) fn not_a_registry() -> Self {
        Refusal::invalid("the server's response is not that of a registry").into()
    }

    /// The failure of an unsuccessful response, whose `Retry-After` is `wait`.
    pub(super) fn of_response(status: u16, wait: Option<Duration>, body: &[u8]) -> Self {
        let reported = serde_json::from_slice::<Envelope>(body).ok().and_then(|it| it.errors.into_iter().next());
        match (status, reported.as_ref().map(|it| it.code.as_str())) {
            (429, _) | (_, Some("TOOMANYREQUESTS")) => Self::RateLimited(wait),
            (408 | 500.., _) => Self::Status(status, wait),
            (401 | 403, _) | (_, Some("DENIED" | "UNAUTHORIZED")) => Self::Denied,
            (404, _) | (_, Some("BLOB_UNKNOWN" | "MANIFEST_UNKNOWN" | "NAME_UNKNOWN" | "NOT_FOUND")) => Self::NotFound,
            _ => reported.map_or(Self::Status(status, wait), |Reported { code, message }| {
                Refusal::invalid(format!("the registry refused the request: {}", shown(&message.unwrap_or(code))))
                    .into()
            }),
        }
    }

    /// Token servers refuse an account with various statuses.
    pub(super) fn of_token_server(self) -> Self {
        if matches!(self, Self::NotFound | Self::Status(400, _)) { Self::Denied } else { self }
    }

    /// The time until the next attempt, after so many earlier failures. `None` if there is none.
    pub(super) fn pause(&self, failures: usize) -> Option<Duration> {
        let wanted = match self {
            Self::Interrupted(_) => None,
            Self::RateLimited(wait) | Self::Status(408 | 500.., wait) => *wait,
            _ => return None,
        };
        Some(wanted.unwrap_or_default().max(*PAUSES.get(failures)?)).filter(|pause| *pause <= PAUSE_MAX)
    }

    pub(super) fn refusal(self, reference: &Reference, access: &Access) -> Refusal {
        let (registry, has_account) = (reference.registry(), access.account.is_some());
        let plain = if access.is_plain_http { " --plain-http" } else { "" };
        let login = format!("`narun registry login {registry} --username NAME{plain}`");
        let unavailable = |text: String| Refusal::unavailable(text);
        match self {
            Self::Unreachable(cause) => unavailable(format!("cannot reach the registry `{registry}`: {cause}"))
                .hint("the node itself connects to the registry; `narun image load` needs none"),
            Self::NoTls => unavailable(format!("the registry `{registry}` does not use TLS"))
                .hint(format!("`narun registry login {registry} --plain-http` allows unencrypted connections to it")),
            Self::Untrusted(cause) => unavailable(format!("cannot trust the registry `{registry}`: {cause}"))
                .hint("add its CA to the certificates of the node's host, or to the node's `SSL_CERT_FILE`"),
            Self::Interrupted(cause) => unavailable(format!("the connection to `{registry}` broke: {cause}")),
            Self::Denied if has_account => {
                let text = format!("`{registry}` rejected the stored login, or the repository does not exist");
                Refusal::not_allowed(text).hint(format!("{login} replaces the login"))
            }
            Self::Denied => {
                let text = format!("`{registry}` requires a login, or the repository does not exist");
                Refusal::not_allowed(text).hint(format!("check the name, or use {login}"))
            }
            Self::NotFound => Refusal::not_found(format!("`{registry}` does not have this image"))
                .hint("check the name and the tag; `narun image load` stores an image that is in no registry"),
            Self::RateLimited(wait) => {
                let minutes = wait.filter(|wait| *wait > PAUSE_MAX).map(|wait| wait.as_secs().div_ceil(60));
                let when = minutes.map_or_else(|| "later".to_owned(), |minutes| format!("in {minutes} minutes"));
                let other = if has_account { String::new() } else { format!(", or use {login}") };
                Refusal::limit(format!("the rate limit of `{registry}` is reached"))
                    .hint(format!("try again {when}{other}"))
            }
            Self::Status(code, _) => unavailable(format!("`{registry}` responded with HTTP status {code}")),
            Self::Final(refusal) => refusal,
        }
    }
}

/// The innermost cause. The outer errors name only the step that failed, and its URL.
pub(super) fn cause(error: &(dyn Error + 'static)) -> String {
    shown(&std::iter::successors(Some(error), |error| (*error).source()).last().unwrap_or(error).to_string())
}

fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a Tls> {
    // The source of an `io::Error` skips the error that it wraps.
    let wrapped = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    let next = wrapped.map(|wrapped| wrapped as &(dyn Error + 'static)).or(error.source());
    error.downcast_ref().or_else(|| tls_error(next?))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::super::Repository;
    use super::*;

    #[tokio::test]
    async fn a_registry_without_tls_is_recognized() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let reference = format!("{}/app", listener.local_addr().unwrap()).parse().unwrap();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.read_exact(&mut [0]).unwrap();
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").unwrap();
            let _ = io::copy(&mut stream, &mut io::sink());
        });
        assert!(matches!(Repository::open_with(&reference, &Access::default(), false).await, Err(Failure::NoTls)));
    }

    #[test]
    fn a_temporary_failure_is_retried_no_sooner_than_the_registry_asks() {
        let pauses = |status, wait: Option<u64>| {
            let failure = Failure::of_response(status, wait.map(Duration::from_secs), b"<html>");
            Vec::from_iter((0..).map_while(|failures| failure.pause(failures)).map(|pause| pause.as_secs()))
        };
        assert_eq!((pauses(503, None), pauses(429, Some(3))), (vec![0, 2, 5], vec![3, 3, 5]));
        assert!([pauses(429, Some(21_600)), pauses(404, Some(1)), pauses(400, None)].iter().all(Vec::is_empty));
    }

    #[test]
    fn hints_name_plain_http_only_where_it_applies() {
        let reference = "registry.test/app".parse().unwrap();
        let has_flag = |failure: Failure, is_plain_http| {
            let access = Access { account: Some(Default::default()), is_plain_http };
            format!("{:?}", failure.refusal(&reference, &access)).contains("--plain-http")
        };
        assert!(has_flag(Failure::NoTls, false) && has_flag(Failure::Denied, true));
        assert!(!has_flag(Failure::Unreachable(String::new()), false) && !has_flag(Failure::Denied, false));
    }
}
