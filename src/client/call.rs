//! Builds a request for an endpoint, sends it, and decodes the response. Shell.

use std::io;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::CONTENT_TYPE;
use hyper::{HeaderMap, Method, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::endpoints::{Endpoint, Lines};
use crate::{
    Client, ClientError, Content, Place, RequestBody, Teller, broken, chain, decode, escaped, full, lines, whole,
};

/// A command that waits longer than this for a response reports what it is waiting for.
const SLOW_AFTER: Duration = Duration::from_secs(1);

/// Extra time allowed for the response to a long poll.
const HELD_ANSWER_SLACK: Duration = Duration::from_secs(5);

/// Defines the methods that make one [`Call`] and return its response.
macro_rules! methods {
    ($($(#[$doc:meta])* $name:ident($($parameters:tt)*) -> $response:ty = $call:expr;)+) => {
        impl $crate::Client {
            $(
                $(#[$doc])*
                pub async fn $name(&self, $($parameters)*) -> Result<$response, $crate::ClientError> {
                    self.call($call).await
                }
            )+
        }
    };
}

/// A request, with the types of its endpoint.
pub(crate) struct Call<Query, Body, Response> {
    method: Method,
    pub(crate) path: String,
    body: Result<RequestBody, ClientError>,
    timeout: Timeout,
    /// What a slow request is waiting for, as shown to the user, if not only for the node.
    awaits: Option<&'static str>,
    types: PhantomData<fn(Query, Body) -> Response>,
}

/// A request that is ready to be sent. Without its types, the code that sends it exists once, not for each endpoint.
type Untyped = Call<(), (), ()>;

impl<Q, B, R> Call<Q, B, R> {
    fn untyped(self) -> Untyped {
        let Self { method, path, body, timeout, awaits, types: _ } = self;
        Call { method, path, body, timeout, awaits, types: PhantomData }
    }
}

/// How a request's timeout relates to the client's. The callers of the last two report progress themselves.
#[derive(Clone, Copy)]
enum Timeout {
    AtLeast(Duration),
    LongerBy(Duration),
    Exactly(Duration),
    Unlimited,
}

impl<Q, B, R> Endpoint<Q, B, R> {
    /// Starts a request, with a value for each parameter of the path.
    pub(crate) fn at<const N: usize>(self, values: [&str; N]) -> Call<Q, B, R> {
        let mut values = values.into_iter();
        let mut next = || escaped(values.next().expect("each parameter has a value"));
        let segments = self.path.split('/').map(|part| if part.starts_with('{') { next() } else { part.to_owned() });
        let path = segments.collect::<Vec<_>>().join("/");
        // Some proxies refuse a `POST` without a length.
        let body = Ok(full(if self.method == Method::POST { b"{}".to_vec() } else { Vec::new() }));
        let timeout = Timeout::AtLeast(Duration::ZERO);
        Call { method: self.method, path, body, timeout, awaits: None, types: PhantomData }
    }
}

impl<Q: Serialize, B: Serialize, R> Call<Q, B, R> {
    pub(crate) fn query(self, query: &Q) -> Self {
        let query = query_of(query);
        if query.is_empty() { self } else { Self { path: format!("{}?{query}", self.path), ..self } }
    }

    pub(crate) fn body(self, body: &B) -> Self {
        Self { body: serde_json::to_vec(body).map(full).map_err(broken), ..self }
    }

    pub(crate) fn bytes(self, body: Vec<u8>) -> Self {
        Self { body: Ok(full(body)), ..self }
    }

    /// Sends a body of any length, without a timeout.
    pub(crate) fn stream(self, body: Content) -> Self {
        Self { body: Ok(StreamBody::new(body.map_ok(Frame::data)).boxed_unsync()), ..self.unlimited() }
    }

    pub(crate) fn awaiting(self, what: &'static str) -> Self {
        Self { awaits: Some(what), ..self }
    }

    pub(crate) fn at_least(self, timeout: Duration) -> Self {
        Self { timeout: Timeout::AtLeast(timeout), ..self }
    }

    pub(crate) fn longer_by(self, ms: u64) -> Self {
        Self { timeout: Timeout::LongerBy(Duration::from_millis(ms)), ..self }
    }

    pub(crate) fn exactly(self, timeout: Duration) -> Self {
        Self { timeout: Timeout::Exactly(timeout), ..self }
    }

    /// For a long poll of this length.
    pub(crate) fn held(self, ms: u64) -> Self {
        self.exactly(Duration::from_millis(ms) + HELD_ANSWER_SLACK)
    }

    pub(crate) fn unlimited(self) -> Self {
        Self { timeout: Timeout::Unlimited, ..self }
    }
}

impl Client {
    pub(crate) async fn call<Q, B, R: DeserializeOwned>(&self, call: Call<Q, B, R>) -> Result<R, ClientError> {
        let (_, body) = self.send(call).await?;
        decode(if body.is_empty() { b"null" } else { &body })
    }

    /// Sends a request and reads the whole response, within the timeout.
    pub(crate) async fn send<Q, B, R>(&self, call: Call<Q, B, R>) -> Result<(HeaderMap, Bytes), ClientError> {
        self.send_untyped(call.untyped()).await
    }

    async fn send_untyped(&self, call: Untyped) -> Result<(HeaderMap, Bytes), ClientError> {
        // Boxed, because every command's future would otherwise hold three of these.
        let send_once = |call| Box::pin(self.send_once(call));
        match &self.following {
            Some(following) if call.method == Method::GET => {
                let Call { method, path, timeout, awaits, types, .. } = call;
                let copy = || Call {
                    method: method.clone(),
                    path: path.clone(),
                    body: Ok(full(Vec::new())),
                    timeout,
                    awaits,
                    types,
                };
                following.read(matches!(timeout, Timeout::Exactly(_)), || send_once(copy())).await
            }
            // An upload changes nothing that a user can see.
            Some(following) if !matches!(call.timeout, Timeout::Unlimited) => following.change(send_once(call)).await,
            _ => send_once(call).await,
        }
    }

    async fn send_once(&self, call: Untyped) -> Result<(HeaderMap, Bytes), ClientError> {
        let (timeout, awaits) = (call.timeout, call.awaits);
        let read = async {
            let mut response = self.respond(call).await?;
            Ok((std::mem::take(response.headers_mut()), whole(response).await?))
        };
        self.limited(timeout, self.reported_when_slow(timeout, awaits, read)).await
    }

    /// Streams JSON lines. The timeout applies only to the start of the response.
    pub(crate) async fn lines<Q, B, T: DeserializeOwned + Send + 'static>(
        &self,
        call: Call<Q, B, Lines<T>>,
        is_last: fn(&T) -> bool,
    ) -> Result<BoxStream<'static, Result<T, ClientError>>, ClientError> {
        Ok(lines(self.limited(call.timeout, self.respond(call.untyped())).await?.into_body(), is_last))
    }

    /// Downloads a resource, without a timeout.
    pub(crate) async fn content<Q>(&self, call: Call<Q, (), ()>) -> Result<Content, ClientError> {
        let call = call.untyped();
        let response = self.reported_when_slow(call.timeout, Some("another node to send it"), self.respond(call));
        Ok(response.await?.into_body().into_data_stream().map_err(|error| io::Error::other(chain(&error))).boxed())
    }

    async fn limited<T>(
        &self,
        timeout: Timeout,
        response: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        if let Place::Relay(relay) = &self.place {
            relay.open().await?;
        }
        let limit = match timeout {
            Timeout::AtLeast(limit) => self.timeout.max(limit),
            Timeout::LongerBy(more) => self.timeout + more,
            Timeout::Exactly(limit) => limit,
            Timeout::Unlimited => return response.await,
        };
        tokio::time::timeout(limit, response).await.map_err(|_| ClientError::TimedOut(limit))?
    }

    async fn reported_when_slow<T>(
        &self,
        timeout: Timeout,
        awaits: Option<&str>,
        response: impl Future<Output = T>,
    ) -> T {
        let mut response = pin!(response);
        if let (Some(Teller { tell, has_told }), Timeout::AtLeast(_) | Timeout::LongerBy(_)) = (&self.teller, timeout) {
            if let Ok(response) = tokio::time::timeout(SLOW_AFTER, &mut response).await {
                return response;
            }
            let node = if self.socket().is_none() { "the node" } else { "this node" };
            if !has_told.swap(true, Ordering::Relaxed) {
                tell(&format!("waiting for {}", awaits.unwrap_or(node)));
            }
        }
        response.await
    }

    /// Sends a request and returns the response. An error status becomes an error.
    async fn respond(&self, call: Untyped) -> Result<Response<Incoming>, ClientError> {
        let request = self.ask(call.method, &call.path).header(CONTENT_TYPE, "application/json");
        self.exchange(request.body(call.body?).map_err(broken)?).await
    }
}

/// The query string for a struct of plain fields. Fields that are null or false are left out, since earlier versions
/// reject keys that they do not know.
fn query_of(fields: &impl Serialize) -> String {
    let Ok(serde_json::Value::Object(fields)) = serde_json::to_value(fields) else { return String::new() };
    let pairs = fields.iter().filter_map(|(key, value)| match value {
        serde_json::Value::Null | serde_json::Value::Bool(false) => None,
        serde_json::Value::String(text) => Some(format!("{key}={}", escaped(text))),
        other => Some(format!("{key}={other}")),
    });
    pairs.collect::<Vec<_>>().join("&")
}
