//! What happens to a request, and how it is rewritten for the instance. Pure.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::time::Duration;

use hyper::header::{EXPECT, HOST, HeaderValue, TRANSFER_ENCODING};
use hyper::http::request::Parts;
use hyper::http::uri::{PathAndQuery, Scheme};
use hyper::{Method, StatusCode, Uri, Version};
use narun_core::ids::ServiceName;
use narun_core::route_options::{Server, StaticFiles};
use narun_core::traffic::{Action, HEALTH_PATH, PROOF_PATH, Port, Route, Table};

use super::forwarded::{Origin, Peer};
use super::refusal::Refusal;
use super::router::{Authority, Router};
use super::{headers, path, redirect};

/// The path of an HTTP-01 challenge, before its token (RFC 8555, section 8.3).
const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// The size limit of a buffered body on a route without `maxBodyMB`.
const BUFFERED_LEN_MAX: u64 = 1 << 30;

/// Everything that a decision depends on, besides the request.
pub(crate) struct Context<'a> {
    pub(crate) table: &'a Table,
    pub(crate) router: &'a Router,
    pub(crate) origin: &'a Origin,
    pub(crate) https_port: Option<u16>,
    /// Whether a host has a certificate.
    pub(crate) is_covered: &'a dyn Fn(&str) -> bool,
    /// The key authorization for a host and a token.
    pub(crate) challenge: &'a dyn Fn(&str, &str) -> Option<String>,
}

pub(crate) struct Decision {
    /// The host as the client wrote it, if it is valid.
    pub(crate) host: Option<HeaderValue>,
    /// An index into the table's routes.
    pub(crate) route: Option<usize>,
    pub(crate) verdict: Result<RequestDecision, Refusal>,
}

pub(crate) enum RequestDecision {
    Health,
    /// `OPTIONS *`, which asks about the server as a whole.
    Ping,
    Challenge(String),
    ToHttps(String),
    Redirect(StatusCode, String),
    Maintenance,
    /// The resolved path, and the length of its part that the route has matched.
    Files(Box<StaticFiles>, String, usize),
    Forward(Box<Forward>),
}

pub(crate) struct Forward {
    pub(crate) to: Destination,
    pub(crate) is_http2: bool,
    pub(crate) is_grpc: bool,
    /// Whether the instance is asked before the client sends its body (RFC 9110, section 10.1.1).
    pub(crate) expects_continue: bool,
    pub(crate) is_buffered: bool,
    /// The protocol to which the client wants to switch.
    pub(crate) upgrade: Option<HeaderValue>,
    pub(crate) body_bytes_max: Option<u64>,
    pub(crate) idle_max: Option<Duration>,
    pub(crate) hold_max: Duration,
    host: HeaderValue,
    /// The path and query, if they differ from the client's.
    target: Option<PathAndQuery>,
    stripped_prefix: Option<String>,
}

pub(crate) enum Destination {
    Service(ServiceName, Port),
    Api(SocketAddr),
    /// With the host that the client has requested.
    Outside(Server, String),
}

/// `body_len` is `None` if the length of the body is not known in advance.
pub(crate) fn decide(context: &Context<'_>, head: &Parts, body_len: Option<u64>) -> Decision {
    let unrouted = |host, verdict| Decision { host, route: None, verdict };
    if head.uri.path() == HEALTH_PATH {
        return unrouted(None, Ok(RequestDecision::Health));
    }
    if head.method == Method::OPTIONS && head.uri.path() == "*" {
        return unrouted(None, Ok(RequestDecision::Ping));
    }
    let host = host(head);
    let Some((host, authority)) = host.as_ref().and_then(|host| Some((host, Authority::parse(host.to_str().ok()?)?)))
    else {
        return unrouted(None, Err(Refusal::InvalidHost));
    };
    if head.method == Method::CONNECT || !head.uri.path().starts_with('/') {
        return unrouted(Some(host.clone()), Err(Refusal::InvalidTarget));
    }
    let path = path::resolve(head.uri.path());
    if path == PROOF_PATH {
        return unrouted(Some(host.clone()), Ok(RequestDecision::Challenge(context.table.proof.clone())));
    }
    let token = path.strip_prefix(CHALLENGE_PATH);
    if let Some(key_authorization) = token.and_then(|token| (context.challenge)(&authority.host, token)) {
        return unrouted(Some(host.clone()), Ok(RequestDecision::Challenge(key_authorization)));
    }
    match context.router.find(&context.table.routes, &authority.host, head.method.as_str(), &path) {
        Ok(index) => {
            let request = Routed { head, host, authority, path, body_len, route: &context.table.routes[index] };
            Decision { host: Some(host.clone()), route: Some(index), verdict: request.verdict(context) }
        }
        Err(refusal) => unrouted(Some(host.clone()), Err(refusal)),
    }
}

/// The authority of the target takes precedence over the `Host` header (RFC 9112, section 3.2.2).
fn host(head: &Parts) -> Option<HeaderValue> {
    let mut hosts = head.headers.get_all(HOST).iter();
    match (head.uri.authority(), hosts.next(), hosts.next()) {
        (_, _, Some(_)) => None,
        (Some(authority), ..) => HeaderValue::from_str(authority.as_str()).ok(),
        (None, host, None) => host.cloned(),
    }
}

/// A request and its route.
struct Routed<'a> {
    head: &'a Parts,
    host: &'a HeaderValue,
    authority: Authority<'a>,
    path: Cow<'a, str>,
    body_len: Option<u64>,
    route: &'a Route,
}

impl Routed<'_> {
    fn verdict(&self, context: &Context<'_>) -> Result<RequestDecision, Refusal> {
        let (route, origin, query) = (self.route, context.origin, self.head.uri.query());
        let allow = &route.options.allow;
        if !allow.is_empty() && !allow.iter().any(|network| network.contains(origin.address.to_canonical())) {
            return Err(Refusal::Forbidden);
        }
        // Behind a proxy that ends TLS, this proxy needs no certificate.
        if route.tls && !(origin.is_secure && origin.is_trusted) && !(context.is_covered)(&self.authority.host) {
            return Err(Refusal::NoCertificate);
        }
        if route.tls && !origin.is_secure {
            let location = redirect::to_https(&self.authority, context.https_port, &self.path, query);
            return Ok(RequestDecision::ToHttps(location));
        }
        match (&route.action, &route.service) {
            (Action::Redirect { to, status }, _) => {
                let status = StatusCode::from_u16(*status).unwrap_or(StatusCode::PERMANENT_REDIRECT);
                let to = self.with_port(to, &context.table.routes);
                Ok(RequestDecision::Redirect(status, redirect::to_target(&to, origin.is_secure, self.rest(), query)))
            }
            (Action::Maintenance, _) => Ok(RequestDecision::Maintenance),
            (Action::Files(_), _) if !matches!(self.head.method, Method::GET | Method::HEAD) => {
                Err(Refusal::Method("GET, HEAD".to_owned()))
            }
            (Action::Files(files), _) => {
                let matched = self.path.len() - self.rest().len();
                Ok(RequestDecision::Files(Box::new(files.clone()), self.path.to_string(), matched))
            }
            (Action::Upstream { server, strips_prefix }, _) => {
                let to = Destination::Outside(server.clone(), self.authority.host.to_string());
                self.forward(context, to, false, *strips_prefix)
            }
            (Action::Api(address), _) => self.forward(context, Destination::Api(*address), false, false),
            (Action::Forward { port, strips_prefix, protocol }, Some(service)) => {
                let is_http2 = headers::needs_http2(*protocol, &self.head.headers);
                self.forward(context, Destination::Service(service.clone(), port.clone()), is_http2, *strips_prefix)
            }
            (Action::Forward { .. }, None) => Err(Refusal::NoRoute),
        }
    }

    fn forward(
        &self,
        context: &Context<'_>,
        to: Destination,
        is_http2: bool,
        strips_prefix: bool,
    ) -> Result<RequestDecision, Refusal> {
        let (route, head) = (self.route, self.head);
        let is_grpc = is_http2 && headers::is_grpc(&head.headers);
        let is_buffered = route.options.buffers_requests && self.body_len != Some(0) && !is_grpc;
        let body_bytes_max = route.body_bytes_max.or(is_buffered.then_some(BUFFERED_LEN_MAX));
        if self.body_len.zip(body_bytes_max).is_some_and(|(len, max)| len > max) {
            return Err(Refusal::BodyTooLarge);
        }
        let stripped_prefix = (strips_prefix && route.path != "/").then(|| route.path.clone());
        let path = match (&stripped_prefix, self.rest()) {
            (None, _) => &*self.path,
            (Some(_), "") => "/",
            (Some(_), rest) => rest,
        };
        // The path `/` may be implied, as in `http://a.example`.
        let is_rewritten = path != head.uri.path() || (path == "/" && head.uri.authority().is_some());
        let target = is_rewritten.then(|| PathAndQuery::try_from(redirect::with_query(path.into(), head.uri.query())));
        // An upgrade exists only in HTTP/1.1, so it takes precedence over the route's protocol.
        let may_upgrade = head.version == Version::HTTP_11 && self.body_len == Some(0);
        let upgrade = headers::requested_upgrade(&head.headers).filter(|_| may_upgrade);
        let upstream = route.service.as_ref().and_then(|service| context.table.services.get(service));
        Ok(RequestDecision::Forward(Box::new(Forward {
            to,
            is_http2: is_http2 && upgrade.is_none(),
            is_grpc,
            is_buffered,
            expects_continue: !is_http2
                && head.version == Version::HTTP_11
                && self.body_len != Some(0)
                && headers::has_token(&head.headers, EXPECT, "100-continue"),
            upgrade,
            body_bytes_max,
            idle_max: (route.idle_seconds > 0).then(|| Duration::from_secs(route.idle_seconds.into())),
            hold_max: Duration::from_secs(upstream.map_or(0, |upstream| upstream.hold_seconds).into()),
            host: self.host.clone(),
            target: target.transpose().map_err(|_| Refusal::InvalidTarget)?,
            stripped_prefix,
        })))
    }

    /// The target of a redirect, with the client's port if it has neither a scheme nor a port and this proxy serves it.
    fn with_port<'a>(&self, to: &'a str, routes: &[Route]) -> Cow<'a, str> {
        let (host, path) = to.split_at(to.find('/').unwrap_or(to.len()));
        match self.authority.port.filter(|_| routes.iter().any(|route| route.host == host)) {
            Some(port) => format!("{host}:{port}{path}").into(),
            None => to.into(),
        }
    }

    fn rest(&self) -> &str {
        path::strip(&self.path, &self.route.path).unwrap_or_default()
    }
}

impl Forward {
    /// Turns the client's head into the head for the instance.
    pub(crate) fn rewrite(
        &self,
        head: &mut Parts,
        peer: &Peer,
        origin: &Origin,
        body_len: Option<u64>,
    ) -> Result<(), Refusal> {
        let target = self.target.as_ref().or(head.uri.path_and_query()).ok_or(Refusal::InvalidTarget)?.clone();
        head.extensions.clear();
        headers::for_instance(&mut head.headers, self.is_http2);
        peer.describe(&mut head.headers, origin, &self.host, self.stripped_prefix.as_deref());
        if self.is_http2 {
            let uri = Uri::builder().scheme(Scheme::HTTP).authority(self.host.as_bytes()).path_and_query(target);
            (head.version, head.uri) = (Version::HTTP_2, uri.build().map_err(|_| Refusal::InvalidHost)?);
            head.headers.remove(HOST);
            return Ok(());
        }
        (head.version, head.uri) = (Version::HTTP_11, target.into());
        head.headers.insert(HOST, self.host.clone());
        if body_len.is_none() {
            // Otherwise hyper would drop the body of a GET request.
            head.headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        if self.expects_continue {
            head.headers.insert(EXPECT, HeaderValue::from_static("100-continue"));
        }
        if let Some(protocol) = &self.upgrade {
            headers::set_upgrade(&mut head.headers, protocol.clone());
        }
        Ok(())
    }
}
