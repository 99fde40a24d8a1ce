//! Changes that can be asked for again: with one `Idempotency-Key`, a request is carried out once. A shell.
//!
//! This node remembers the answers, as long as it runs. A job's key goes into the ledger instead, which knows it on all nodes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tokio::time::Instant;

use crate::node::engine::effect::{Refusal, RefusalCode};

use super::error::{ApiError, REQUEST_LEN_MAX, invalid};

pub(super) const KEY_HEADER: HeaderName = HeaderName::from_static("idempotency-key");

/// Set in an answer that was given before.
const REPEATED_HEADER: HeaderName = HeaderName::from_static("idempotency-replayed");

const KEY_LEN_MAX: usize = 255;

/// How long an answer is remembered, how many are, and how long one may be.
const KEPT_FOR: Duration = Duration::from_secs(600);
const KEPT_MAX: usize = 10_000;
const ANSWER_LEN_MAX: usize = 16 << 10;

/// Resources with a way of their own: content is known by its hash, and the ledger knows the keys of jobs.
const OTHERWISE: [&str; 4] = ["upload", "begin-upload", "continue-upload", "submit-job"];

/// Who asks, for what, and with which key.
type Key = (String, String, String);

/// Locked while the request is carried out; then it has what was asked and what was answered.
type Answered = Arc<tokio::sync::Mutex<Option<Kept>>>;

struct Kept {
    asked: blake3::Hash,
    status: StatusCode,
    kind: Option<HeaderValue>,
    /// None: too long to be remembered.
    body: Option<Vec<u8>>,
}

/// The answers of the last minutes.
#[derive(Default)]
pub(super) struct Repeats(Mutex<Answers>);

#[derive(Default)]
struct Answers {
    by_key: BTreeMap<Key, Answered>,
    /// The keys with the times at which they came, the oldest first.
    order: VecDeque<(Instant, Key)>,
}

impl Repeats {
    /// Lets a request through, unless it was carried out before. The flag says whether it was.
    pub(super) async fn once(&self, who: &str, name: &str, request: Request, next: Next) -> (Response, bool) {
        let key = match key_of(request.headers()) {
            Ok(Some(key)) if request.method() == Method::POST && !OTHERWISE.contains(&name) => key,
            Ok(_) => return (next.run(request).await, false),
            Err(refusal) => return (ApiError(refusal).into_response(), false),
        };
        let key = (who.to_owned(), request.uri().to_string(), key);
        let answered = match self.answered(key) {
            Ok(answered) => answered,
            Err(refusal) => return (ApiError(refusal).into_response(), false),
        };
        // Who asks again has often given up on the first answer. The work goes on without them.
        let work = tokio::spawn(carry_out(answered, request, next));
        let stopped = |_| {
            let refusal = Refusal::new(RefusalCode::Unavailable, "the request was not carried out to its end");
            (ApiError(refusal).into_response(), false)
        };
        work.await.unwrap_or_else(stopped)
    }

    fn answered(&self, key: Key) -> Result<Answered, Refusal> {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Answers { by_key, order } = &mut *kept;
        while let Some((_, old)) = order.pop_front_if(|(since, _)| since.elapsed() >= KEPT_FOR) {
            by_key.remove(&old);
        }
        if let Some(answered) = by_key.get(&key) {
            return Ok(answered.clone());
        }
        if by_key.len() >= KEPT_MAX {
            let text = format!("over {KEPT_MAX} requests with an `Idempotency-Key` came within ten minutes");
            return Err(Refusal::new(RefusalCode::Limit, text));
        }
        order.push_back((Instant::now(), key.clone()));
        Ok(by_key.entry(key).or_default().clone())
    }
}

/// The key of a request, if it has one.
pub(super) fn key_of(headers: &HeaderMap) -> Result<Option<String>, Refusal> {
    let Some(value) = headers.get(KEY_HEADER) else { return Ok(None) };
    match value.to_str() {
        Ok(text) if (1..=KEY_LEN_MAX).contains(&text.len()) => Ok(Some(text.to_owned())),
        _ => Err(invalid(format!("`Idempotency-Key` has to be 1 to {KEY_LEN_MAX} ASCII characters"))),
    }
}

async fn carry_out(answered: Answered, request: Request, next: Next) -> (Response, bool) {
    let (parts, body) = request.into_parts();
    let body = match to_bytes(body, REQUEST_LEN_MAX).await {
        Ok(body) => body,
        Err(error) => return (ApiError(invalid(format!("cannot read the request: {error}"))).into_response(), false),
    };
    let asked = blake3::hash(&body);
    let mut answered = answered.lock().await;
    if let Some(kept) = &*answered {
        return (kept.again(asked), true);
    }
    let response = next.run(Request::from_parts(parts, Body::from(body))).await;
    if !response.status().is_success() {
        return (response, false);
    }
    let (parts, body) = response.into_parts();
    let Ok(body) = to_bytes(body, usize::MAX).await else {
        let refusal = Refusal::new(RefusalCode::Unavailable, "the answer ended early");
        return (ApiError(refusal).into_response(), false);
    };
    let kind = parts.headers.get(CONTENT_TYPE).cloned();
    let kept = (body.len() <= ANSWER_LEN_MAX).then(|| body.to_vec());
    *answered = Some(Kept { asked, status: parts.status, kind, body: kept });
    (Response::from_parts(parts, Body::from(body)), false)
}

impl Kept {
    fn again(&self, asked: blake3::Hash) -> Response {
        let conflict = |text: &str| ApiError(Refusal::new(RefusalCode::Conflict, text)).into_response();
        if asked != self.asked {
            return conflict("another request had the same `Idempotency-Key`");
        }
        let Some(body) = &self.body else {
            return conflict("this was done before, and its answer was too long to be remembered");
        };
        let mut response = (self.status, Body::from(body.clone())).into_response();
        response.headers_mut().insert(REPEATED_HEADER, HeaderValue::from_static("true"));
        if let Some(kind) = &self.kind {
            response.headers_mut().insert(CONTENT_TYPE, kind.clone());
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use crate::api::tests::{Api, view};
    use crate::node::engine::effect::Response;

    #[tokio::test]
    async fn a_change_with_a_key_is_made_once() {
        let api = Api::start(view(), |_| Ok(Response::Revised { revision: 4, changed: true })).await;
        let ask = async |key: &str, replicas: u32| {
            let body = format!("{{\"replicas\":{replicas}}}");
            let request = format!(
                "POST /v1/services/web/scale HTTP/1.0\r\nhost: n\r\nidempotency-key: {key}\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
            api.raw(&request).await
        };
        let first = ask("a", 2).await;
        assert_eq!((first.0, api.asked().len()), (200, 1));
        assert_eq!((ask("a", 2).await, api.asked().len()), (first, 0));
        assert_eq!((ask("a", 3).await.0, api.asked().len()), (409, 0), "not the same request");
        assert_eq!((ask("b", 2).await.0, api.asked().len()), (200, 1));
        assert_eq!((ask(&"x".repeat(256), 2).await.0, api.asked().len()), (400, 0));
    }

    #[tokio::test]
    async fn what_was_refused_is_tried_again() {
        use crate::node::engine::effect::{Refusal, RefusalCode};
        let api = Api::start(view(), |_| Err(Refusal::new(RefusalCode::Unavailable, "not now"))).await;
        let request = "POST /v1/services/web/restart HTTP/1.0\r\nhost: n\r\nidempotency-key: a\r\n\r\n";
        for _ in 0..2 {
            assert_eq!((api.raw(request).await.0, api.asked().len()), (503, 1));
        }
    }
}
