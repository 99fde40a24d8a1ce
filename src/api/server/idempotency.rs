//! Idempotent writes: requests with the same `Idempotency-Key` are executed once. A shell.
//!
//! The responses are cached in this node's memory. A job's key goes into the ledger instead, and so applies on all
//! nodes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use tokio::time::Instant;

use narun_core::refusal::Refusal;

use super::error::{ApiError, REQUEST_LEN_MAX};

pub(crate) const KEY_HEADER: HeaderName = HeaderName::from_static("idempotency-key");

/// Marks a replayed response.
const REPEATED_HEADER: HeaderName = HeaderName::from_static("idempotency-replayed");

const KEY_LEN_MAX: usize = 255;

/// Limits of the response cache: lifetime, number of entries of one caller, and size of an entry.
const KEPT_FOR: Duration = Duration::from_secs(600);
const KEPT_MAX: usize = 10_000;
const ANSWER_LEN_MAX: usize = 16 << 10;

/// Routes that deduplicate by other means: uploads by content hash, and jobs in the ledger.
const OTHERWISE: [&str; 7] =
    ["upload", "upload-volume-files", "begin-upload", "continue-upload", "submit-job", "pull-image", "load-images"];

/// The caller, the request URI and the idempotency key.
type Key = (String, String, String);

/// Locked while the request executes. Afterwards it holds the request's hash and the response.
type Answered = Arc<tokio::sync::Mutex<Option<Kept>>>;

struct Kept {
    asked: blake3::Hash,
    status: StatusCode,
    kind: Option<HeaderValue>,
    /// `None` if the body was too large to cache.
    body: Option<Vec<u8>>,
}

/// The cache of recent responses.
#[derive(Default)]
pub(crate) struct Repeats(Mutex<Answers>);

#[derive(Default)]
struct Answers {
    by_key: BTreeMap<Key, Answered>,
    /// The keys with their arrival times, oldest first.
    order: VecDeque<(Instant, Key)>,
    /// The number of keys of each caller.
    counts: BTreeMap<String, usize>,
}

impl Repeats {
    /// Executes a request, or replays its earlier response. The flag is true for a replay.
    pub(crate) async fn once(&self, who: &str, name: &str, request: Request, next: Next) -> (Response, bool) {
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
        // Spawned, so that the request completes even if the client disconnects and retries.
        let work = tokio::spawn(carry_out(answered, request, next));
        let stopped = |_| {
            let refusal = Refusal::unavailable("the request did not complete");
            (ApiError(refusal).into_response(), false)
        };
        work.await.unwrap_or_else(stopped)
    }

    fn answered(&self, key: Key) -> Result<Answered, Refusal> {
        let mut kept = self.0.lock();
        let Answers { by_key, order, counts } = &mut *kept;
        while let Some((_, old)) = order.pop_front_if(|(since, _)| since.elapsed() >= KEPT_FOR) {
            by_key.remove(&old);
            counts
                .extract_if(old.0.clone()..=old.0, |_, count| {
                    *count -= 1;
                    *count == 0
                })
                .for_each(drop);
        }
        if let Some(answered) = by_key.get(&key) {
            return Ok(answered.clone());
        }
        let count = counts.entry(key.0.clone()).or_default();
        if *count >= KEPT_MAX {
            let text = format!("too many requests with an `Idempotency-Key`: the limit is {KEPT_MAX} in ten minutes");
            return Err(Refusal::limit(text));
        }
        *count += 1;
        order.push_back((Instant::now(), key.clone()));
        Ok(by_key.entry(key).or_default().clone())
    }
}

/// The key of a request, if it has one.
pub(crate) fn key_of(headers: &HeaderMap) -> Result<Option<String>, Refusal> {
    let Some(value) = headers.get(KEY_HEADER) else { return Ok(None) };
    match value.to_str() {
        Ok(text) if (1..=KEY_LEN_MAX).contains(&text.len()) => Ok(Some(text.to_owned())),
        _ => Err(Refusal::invalid(format!("`Idempotency-Key` must be 1 to {KEY_LEN_MAX} ASCII characters"))),
    }
}

async fn carry_out(answered: Answered, request: Request, next: Next) -> (Response, bool) {
    let (parts, body) = request.into_parts();
    let body = match to_bytes(body, REQUEST_LEN_MAX).await {
        Ok(body) => body,
        Err(error) => {
            return (ApiError(Refusal::invalid(format!("cannot read the request: {error}"))).into_response(), false);
        }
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
        let refusal = Refusal::unavailable("the response ended early");
        return (ApiError(refusal).into_response(), false);
    };
    let kind = parts.headers.get(CONTENT_TYPE).cloned();
    let kept = (body.len() <= ANSWER_LEN_MAX).then(|| body.to_vec());
    *answered = Some(Kept { asked, status: parts.status, kind, body: kept });
    (Response::from_parts(parts, Body::from(body)), false)
}

impl Kept {
    fn again(&self, asked: blake3::Hash) -> Response {
        let conflict = |text: &str| ApiError(Refusal::conflict(text)).into_response();
        if asked != self.asked {
            return conflict("this `Idempotency-Key` was already used for a different request");
        }
        let Some(body) = &self.body else {
            return conflict("this request was already executed, but its response was too large to cache");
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
    use narun_engine::effect::Response;

    use crate::testing::{Api, view};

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

    #[tokio::test(start_paused = true)]
    async fn a_caller_uses_up_only_its_own_keys() {
        let repeats = super::Repeats::default();
        let add = |who: &str, key: usize| repeats.answered((who.to_owned(), String::new(), key.to_string())).is_ok();
        assert!((0..super::KEPT_MAX).all(|key| add("rita", key)));
        assert!(!add("rita", super::KEPT_MAX) && add("adam", 0));
        tokio::time::advance(super::KEPT_FOR).await;
        assert!(add("rita", super::KEPT_MAX));
    }

    #[tokio::test]
    async fn what_was_refused_is_tried_again() {
        use narun_core::refusal::Refusal;
        let api = Api::start(view(), |_| Err(Refusal::unavailable("not now"))).await;
        let request = "POST /v1/services/web/restart HTTP/1.0\r\nhost: n\r\nidempotency-key: a\r\n\r\n";
        for _ in 0..2 {
            assert_eq!((api.raw(request).await.0, api.asked().len()), (503, 1));
        }
    }
}
