//! The responses with which the proxy itself ends a request. Pure.

use hyper::StatusCode;
use narun_core::traffic::FailureCause;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Refusal {
    InvalidHost,
    /// `CONNECT`, or a target that is not a path.
    InvalidTarget,
    AmbiguousPath,
    AmbiguousFraming,
    UnknownEncoding,
    NoRoute,
    /// The path has routes only for these methods.
    Method(String),
    NoCertificate,
    /// The client's address is not in `allow`.
    Forbidden,
    Unauthorized,
    /// The secret of `basicAuth` is missing or has no user.
    NoPasswords,
    TooManyLogins,
    NoFile,
    BodyTooLarge,
    InvalidBody,
    /// The client stopped sending its body.
    ClientTimeout,
    TooManyConnections,
    Failed(FailureCause),
}

impl Refusal {
    /// The status, the word for the access log, and the sentence for the client, which names nothing in the cluster.
    pub(crate) fn describe(&self) -> (StatusCode, &'static str, &'static str) {
        use FailureCause as Cause;
        use StatusCode as Status;
        match self {
            Self::InvalidHost => (Status::BAD_REQUEST, "invalid-host", "the request needs one valid Host header"),
            Self::InvalidTarget => (Status::BAD_REQUEST, "invalid-target", "the request's target is not a path"),
            Self::AmbiguousPath => (Status::BAD_REQUEST, "ambiguous-path", "the path is ambiguous"),
            Self::AmbiguousFraming => {
                (Status::BAD_REQUEST, "ambiguous-framing", "the request has both Content-Length and Transfer-Encoding")
            }
            Self::UnknownEncoding => {
                (Status::NOT_IMPLEMENTED, "unknown-encoding", "the only supported Transfer-Encoding is chunked")
            }
            Self::NoRoute => (Status::NOT_FOUND, "no-route", "no route matches this host and path"),
            Self::Method(_) => (Status::METHOD_NOT_ALLOWED, "method", "no route allows this method on this path"),
            Self::NoCertificate => (Status::SERVICE_UNAVAILABLE, "no-certificate", "this host has no certificate yet"),
            Self::Forbidden => (Status::FORBIDDEN, "forbidden", "this address may not use the route"),
            Self::Unauthorized => (Status::UNAUTHORIZED, "unauthorized", "the route needs a user name and a password"),
            Self::NoPasswords => {
                (Status::SERVICE_UNAVAILABLE, "no-passwords", "the route's passwords are not available")
            }
            Self::TooManyLogins => (Status::TOO_MANY_REQUESTS, "logins", "too many passwords are being checked"),
            Self::NoFile => (Status::NOT_FOUND, "no-file", "there is no such file"),
            Self::BodyTooLarge => (Status::PAYLOAD_TOO_LARGE, "body-too-large", "the request's body is too large"),
            Self::InvalidBody => (Status::BAD_REQUEST, "invalid-body", "the request's body is invalid or incomplete"),
            Self::ClientTimeout => (Status::REQUEST_TIMEOUT, "client-timeout", "the request did not arrive in time"),
            Self::TooManyConnections => (Status::SERVICE_UNAVAILABLE, "connections", "too many connections are open"),
            Self::Failed(Cause::NoInstance) => (Status::SERVICE_UNAVAILABLE, "no-instance", "no instance is ready"),
            Self::Failed(Cause::Refused) => (Status::BAD_GATEWAY, "refused", "the service refused the connection"),
            Self::Failed(Cause::Unreachable) => (Status::BAD_GATEWAY, "unreachable", "the service is unreachable"),
            Self::Failed(Cause::BadResponse) => {
                (Status::BAD_GATEWAY, "bad-response", "the service did not send a valid response")
            }
            Self::Failed(Cause::Timeout) => (Status::GATEWAY_TIMEOUT, "timeout", "the service did not respond in time"),
            Self::Failed(Cause::Maintenance) => {
                (Status::SERVICE_UNAVAILABLE, "maintenance", "the service is in maintenance")
            }
            Self::Failed(Cause::Overloaded) => {
                (Status::SERVICE_UNAVAILABLE, "overloaded", "too many requests are waiting")
            }
        }
    }
}
