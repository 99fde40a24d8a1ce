//! Why a request to a registry failed, and what the user can do. Pure.
//!
//! Messages quote only a registry's own error format. Any other body, and the URL of a redirect, may hold secrets.

use std::error::Error;
use std::io;

use oci_client::errors::{DigestError, OciDistributionError, OciErrorCode};
use rustls::Error as Tls;

use narun_core::oci::Reference;
use narun_core::refusal::Refusal;

use super::Access;
use crate::shown;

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
    RateLimited,
    /// Another HTTP status.
    Status(u16),
    /// Repeating the request cannot help.
    Final(Refusal),
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Final(refusal)
    }
}

impl From<OciDistributionError> for Failure {
    fn from(error: OciDistributionError) -> Self {
        use OciDistributionError as Library;
        use OciErrorCode::{
            BlobUnknown, Denied, ManifestUnknown, NameUnknown, NotFound, Toomanyrequests, Unauthorized,
        };
        match error {
            Library::RequestError(error) if matches!(tls_error(&error), Some(Tls::InvalidCertificate(_))) => {
                Self::Untrusted(cause(&error.without_url()))
            }
            Library::RequestError(error) if matches!(tls_error(&error), Some(Tls::InvalidMessage(_))) => Self::NoTls,
            Library::RequestError(error) if error.is_connect() => Self::Unreachable(cause(&error.without_url())),
            Library::RequestError(error) if error.is_redirect() || error.is_builder() => {
                Refusal::invalid(format!("cannot follow the registry's redirect: {}", cause(&error.without_url())))
                    .into()
            }
            Library::RequestError(error) => Self::Interrupted(cause(&error.without_url())),
            Library::UnauthorizedError { .. }
            | Library::AuthenticationFailure(_)
            | Library::ServerError { code: 403, .. } => Self::Denied,
            Library::ServerError { code: 404, .. } => Self::NotFound,
            Library::ServerError { code: 429, .. } => Self::RateLimited,
            Library::ServerError { code, .. } => Self::Status(code),
            Library::RegistryError { envelope, .. } => match envelope.errors.first().map(|first| &first.code) {
                Some(Denied | Unauthorized) => Self::Denied,
                Some(BlobUnknown | ManifestUnknown | NameUnknown | NotFound) => Self::NotFound,
                Some(Toomanyrequests) => Self::RateLimited,
                _ => Refusal::invalid(format!("the registry refused the request: {}", shown(&envelope.to_string())))
                    .into(),
            },
            Library::DigestError(error) => {
                Refusal::invalid(format!("wrong digest: {}", shown(&error.to_string()))).into()
            }
            _ => Refusal::invalid("the server's response is not that of a registry").into(),
        }
    }
}

impl Failure {
    pub(super) fn is_temporary(&self) -> bool {
        matches!(self, Self::Interrupted(_) | Self::RateLimited | Self::Status(408 | 500..))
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
            Self::RateLimited => {
                Refusal::limit(format!("the rate limit of `{registry}` is reached")).hint(if has_account {
                    "try again later".to_owned()
                } else {
                    format!("try again later, or use {login}")
                })
            }
            Self::Status(code) => unavailable(format!("`{registry}` responded with HTTP status {code}")),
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

pub(super) fn is_mismatch(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<DigestError>())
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
