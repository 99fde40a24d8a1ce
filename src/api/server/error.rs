//! Converts refusals to HTTP responses, and malformed requests to refusals. Wiring.

use axum::Json;
use axum::extract::{FromRequest, FromRequestParts, MatchedPath, Query, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use http_body_util::BodyExt;
use serde::de::DeserializeOwned;

use narun_client::wire::{ErrorBody, ErrorWords};
use narun_core::refusal::{Refusal, RefusalCode};

use super::lenient::without_unknown_keys;

/// Maximum size of a JSON request body. A specification may be 1 MiB, and JSON escaping may double that.
pub(crate) const REQUEST_LEN_MAX: usize = 2 * 1024 * 1024 + 64 * 1024;

/// How much of an oversized body is read and discarded, because most clients read the response only after sending
/// everything.
const PASSED_OVER_MAX: usize = 64 * 1024 * 1024;

/// A refusal as an HTTP response.
#[derive(Debug)]
pub(crate) struct ApiError(pub(crate) Refusal);

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        Self(refusal)
    }
}

impl From<narun_snapshots::Error> for ApiError {
    fn from(error: narun_snapshots::Error) -> Self {
        Self(error.into())
    }
}

/// Response extension with the reason for which a caller was not allowed something.
#[derive(Clone)]
pub(crate) struct NotAllowed(pub(crate) String);

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let Refusal { code, message, hint } = self.0;
        let refused = (code == RefusalCode::NotAllowed).then(|| axum::Extension(NotAllowed(message.clone())));
        let error = ErrorWords { code: code.word().to_owned(), message, hint };
        (status(code), refused, Json(ErrorBody { error })).into_response()
    }
}

/// The HTTP status of a refusal. Clients should use the error code, which is more specific.
pub(crate) fn status(code: RefusalCode) -> StatusCode {
    match code {
        RefusalCode::NotFound => StatusCode::NOT_FOUND,
        RefusalCode::Conflict => StatusCode::CONFLICT,
        RefusalCode::Invalid => StatusCode::BAD_REQUEST,
        RefusalCode::Limit => StatusCode::TOO_MANY_REQUESTS,
        RefusalCode::NotAllowed => StatusCode::FORBIDDEN,
        RefusalCode::NoToken => StatusCode::UNAUTHORIZED,
        RefusalCode::TimedOut => StatusCode::GATEWAY_TIMEOUT,
        RefusalCode::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// Extracts a JSON body, and rejects an invalid one in narun's error format.
pub(crate) struct Body<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Body<T> {
    type Rejection = Response;

    async fn from_request(request: Request, _: &S) -> Result<Self, Response> {
        let refused = |refusal: Refusal| ApiError(refusal).into_response();
        let recorded = request.extensions().get::<crate::access::recording::RecordedBody>().cloned();
        let (mut body, mut bytes, mut len) = (request.into_body(), Vec::new(), 0);
        while let Some(frame) = body.frame().await {
            let frame =
                frame.map_err(|error| refused(Refusal::invalid(format!("cannot read the request: {error}"))))?;
            let Ok(data) = frame.into_data() else { continue };
            len += data.len();
            if len <= REQUEST_LEN_MAX {
                bytes.extend_from_slice(&data);
            } else if len > PASSED_OVER_MAX {
                break;
            }
        }
        if len > REQUEST_LEN_MAX {
            let text = format!("the request is too large: the limit is {REQUEST_LEN_MAX} bytes");
            let mut response = refused(Refusal::invalid(text));
            *response.status_mut() = StatusCode::PAYLOAD_TOO_LARGE;
            return Err(response);
        }
        let bytes: &[u8] = if bytes.is_empty() { b"{}" } else { &bytes };
        recorded.inspect(|it| drop(it.0.set(bytes.to_vec())));
        // serde would accept an array as the fields of a struct, in order.
        if !bytes.trim_ascii_start().starts_with(b"{") {
            return Err(refused(Refusal::invalid("the request body must be a JSON object")));
        }
        serde_json::from_slice(bytes)
            .map(Self)
            .map_err(|error| refused(Refusal::invalid(format!("invalid request body: {error}"))))
    }
}

/// Extracts a query string, and rejects an invalid one in narun's error format.
pub(crate) struct Params<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Params<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let route = parts.extensions.get::<MatchedPath>().map_or("", MatchedPath::as_str);
        let filtered = without_unknown_keys::<T>(&parts.method, route, &parts.uri);
        let Query(value) = Query::try_from_uri(filtered.as_ref().unwrap_or(&parts.uri))
            .map_err(|rejection| Refusal::invalid(format!("invalid query string: {}", rejection.body_text())))?;
        Ok(Self(value))
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{Api, revised, view};

    #[tokio::test]
    async fn bodies_of_another_kind_are_refused() {
        let api = Api::start(view(), revised).await;
        let post = async |body: &str| {
            let head =
                format!("POST /v1/services/web/scale HTTP/1.0\r\nhost: n\r\ncontent-length: {}\r\n\r\n", body.len());
            api.raw(&(head + body)).await
        };
        assert_eq!(post("{\"replicas\":2}").await.0, 200);
        for (body, status, words) in [
            ("[2]", 400, "JSON object"),
            ("{\"replicas\":2,\"nodee\":\"n1\"}", 400, "`nodee`"),
            (&format!("{{\"node\":\"{}\"}}", "x".repeat(3 << 20)), 413, "the limit is"),
        ] {
            let (found, answer) = post(body).await;
            assert_eq!(found, status, "{answer}");
            assert!(answer["error"]["message"].as_str().unwrap().contains(words), "{answer}");
        }
    }
}
