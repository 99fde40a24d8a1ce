//! Serves airunner's calls by the Connect protocol and by gRPC. A shell.

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::{Method, Request, StatusCode};
use serde_json::json;
use tokio::net::TcpListener;

use narun_sys::clock;

use super::messages::{EnqueueJobRequest, StreamJobEventsResponse};
use super::protocol::{Code, END_OF_STREAM, ENQUEUE, EVENTS, Form, Framing, LIST, Status, envelope, grpc_message};
use super::{Calls, Cluster, PublicKey};
use crate::http::{self, Handler, Hostnames, Received, Response, Tls};
use crate::listener::Permit;

/// The headers that announce a compressed request.
const ENCODINGS: [&str; 3] = ["content-encoding", "connect-content-encoding", "grpc-encoding"];

/// The encoded messages of a response.
type Messages = BoxStream<'static, Result<Vec<u8>, Status>>;

struct Airunner {
    cluster: Cluster,
    key: Option<PublicKey>,
}

/// Serves forever. Without `key`, clients need no token.
pub async fn serve(listener: TcpListener, tls: Tls, hostnames: Hostnames, cluster: Cluster, key: Option<PublicKey>) {
    http::serve(listener, Some(tls), hostnames, Airunner { cluster, key }).await;
}

impl Handler for Airunner {
    async fn handle(&self, request: Request<Received>, _: Permit) -> Response {
        let path = request.uri().path();
        if path == "/health" {
            return http::json(StatusCode::OK, &json!({ "status": "ok" }));
        }
        let refused = |status, why: &str| http::json(status, &Code::Unimplemented.because(why).to_json());
        if request.method() != Method::POST {
            return refused(StatusCode::METHOD_NOT_ALLOWED, "a call requires the method POST");
        }
        let wrong = match path {
            EVENTS => Some(Framing::Unary),
            ENQUEUE | LIST => Some(Framing::Stream),
            _ => None,
        };
        let form = text(request.headers(), "content-type").and_then(Form::of);
        let Some(form) = form.filter(|form| Some(form.framing) != wrong) else {
            return refused(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported `Content-Type` for this call");
        };
        let mut messages = self.call(form, request).await.unwrap_or_else(|status| stream::iter([Err(status)]).boxed());
        if form.framing != Framing::Unary {
            return streamed(form, messages);
        }
        match messages.try_next().await {
            Ok(message) => http::whole(StatusCode::OK, form.media_type, message.unwrap_or_default()),
            Err(status) => unary_error(&status),
        }
    }

    fn forbidden(message: &str) -> Response {
        unary_error(&Code::PermissionDenied.because(message))
    }
}

impl Airunner {
    async fn call(&self, form: Form, request: Request<Received>) -> Result<Messages, Status> {
        let (head, body) = request.into_parts();
        let subject = self.authenticate(&head.headers).map_err(|why| Code::Unauthenticated.because(why))?;
        let path = head.uri.path();
        if ![ENQUEUE, LIST, EVENTS].contains(&path) {
            let why = "narun has only EnqueueJob, ListJobs and StreamJobEvents; its nodes replace the workers";
            return Err(Code::Unimplemented.because(why));
        }
        if ENCODINGS.into_iter().filter_map(|name| text(&head.headers, name)).any(|encoding| encoding != "identity") {
            return Err(Code::Unimplemented.because("compressed requests are not supported"));
        }
        let body = body.map_err(|why| Code::ResourceExhausted.because(why))?;
        let message = match path {
            ENQUEUE => {
                let mut request: EnqueueJobRequest = form.decode(body)?;
                // The node knows only the listener's token.
                if let Some((params, subject)) = request.job_params.as_mut().zip(subject) {
                    params.metadata.insert("compat.subject".to_owned(), subject);
                }
                form.encode(&self.cluster.enqueue(request).await?)
            }
            LIST => form.encode(&self.cluster.list(form.decode(body)?).await?),
            _ => {
                let events = self.cluster.events(form.decode(body)?).await?;
                return Ok(events.map_ok(move |it| form.encode(&StreamJobEventsResponse { event: Some(it) })).boxed());
            }
        };
        Ok(stream::iter([Ok(message)]).boxed())
    }

    /// The subject of the caller's token, if tokens are required.
    fn authenticate(&self, headers: &HeaderMap) -> Result<Option<String>, &'static str> {
        let Some(key) = &self.key else { return Ok(None) };
        let credentials = text(headers, "authorization").and_then(|header| header.split_once(' '));
        let (_, token) =
            credentials.filter(|(it, _)| it.eq_ignore_ascii_case("bearer")).ok_or("missing bearer token")?;
        key.verify(token.trim(), clock::since_epoch()).map(Some)
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn unary_error(status: &Status) -> Response {
    http::json(status.code.in_connect().1, &status.to_json())
}

/// A response of envelopes, which ends with the call's result.
fn streamed(form: Form, messages: Messages) -> Response {
    let frames = stream::unfold(Some(messages), move |messages| async move {
        let mut messages = messages?;
        Some(match messages.try_next().await {
            Ok(Some(message)) => (Ok(Frame::data(message.into())), Some(messages)),
            Ok(None) => (Ok(last_frame(form, None)), None),
            Err(status) => (Ok(last_frame(form, Some(status))), None),
        })
    });
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(form.media_type));
    response
}

fn last_frame(form: Form, error: Option<Status>) -> Frame<Bytes> {
    if form.framing == Framing::Stream {
        let end = error.map_or(json!({}), |status| json!({ "error": status.to_json() }));
        return Frame::data(envelope(END_OF_STREAM, end.to_string().as_bytes()).into());
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", error.as_ref().map_or(0, |status| status.code as u16).into());
    if let Some(Ok(message)) = error.map(|status| HeaderValue::try_from(grpc_message(&status.message))) {
        trailers.insert("grpc-message", message);
    }
    Frame::trailers(trailers)
}
