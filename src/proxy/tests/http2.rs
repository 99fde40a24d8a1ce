//! HTTP/2 from clients and to instances.
//!
//! The `httpwg` 0.2.5 suite for RFC 9113 passes 89 of its 107 cases. In 12 others, the `h2` crate closes the connection
//! with `PROTOCOL_ERROR` where the RFC names a more specific code. Five send a malformed request that gets a response
//! instead of a stream error: white space around a field value, a pseudo-header in the trailers, `CONNECT` without an
//! authority, and a `Host` that differs from `:authority`, which the proxy replaces. In one case, the suite panics
//! because the connection ends within a frame.

use std::convert::Infallible;

use bytes::Bytes;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::header::{HeaderMap, HeaderValue};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};

use super::*;

type Item = Result<Frame<Bytes>, Infallible>;
type Upload = StreamBody<UnboundedReceiver<Item>>;

async fn connect(proxy: &Proxy) -> SendRequest<Upload> {
    let io = TokioIo::new(TcpStream::connect(proxy.http).await.unwrap());
    let (requests, connection) = handshake(TokioExecutor::new(), io).await.unwrap();
    tokio::spawn(connection);
    requests
}

fn request(method: &str, host: &str, content_type: &str) -> (Request<Upload>, UnboundedSender<Item>) {
    let (frames, body) = unbounded();
    let request = Request::builder().method(method).uri(format!("http://{host}/s/M"));
    (request.header("content-type", content_type).body(StreamBody::new(body)).unwrap(), frames)
}

#[tokio::test]
async fn grpc_streams_and_trailers_share_one_connection_and_survive_a_drain() {
    let mut proxy = Proxy::start().await;
    let mut client = connect(&proxy).await;
    let (first, first_frames) = request("POST", "a.test", "application/grpc");
    let first = client.send_request(first);
    let echo =
        service_fn(|request: Request<Incoming>| async { Ok::<_, Infallible>(Response::new(request.into_body())) });
    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    let instance = tokio::spawn(server.serve_connection(TokioIo::new(proxy.accept().await.0), echo));
    let first = soon(first).await.unwrap();
    let (second, second_frames) = request("POST", "a.test", "application/grpc");
    let second = soon(client.send_request(second)).await.unwrap();
    assert!(proxy.edit_service(|web| web.backends[0].is_draining = true).await.drained.is_empty());

    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), HeaderValue::from_static("0"))]);
    for (mut response, frames) in [(first, first_frames), (second, second_frames)] {
        frames.unbounded_send(Ok(Frame::data("ping".into()))).unwrap();
        assert_eq!(soon(response.frame()).await.unwrap().unwrap().into_data().unwrap(), "ping");
        frames.unbounded_send(Ok(Frame::trailers(trailers.clone()))).unwrap();
        assert_eq!(soon(response.collect()).await.unwrap().trailers(), Some(&trailers));
    }
    assert_eq!(proxy.status().await.drained.len(), 1);
    let _ = soon(instance).await.unwrap();
}

#[tokio::test]
async fn an_http2_body_reaches_an_http1_instance_in_chunks() {
    let proxy = Proxy::start().await;
    let mut client = connect(&proxy).await;
    let (request, frames) = request("GET", "a.test", "text/plain");
    let response = client.send_request(request);
    frames.unbounded_send(Ok(Frame::data("body".into()))).unwrap();
    drop(frames);
    let mut instance = proxy.accept().await;
    let received = instance.until("4\r\nbody\r\n0\r\n\r\n").await;
    assert!(received.starts_with("GET /s/M HTTP/1.1\r\n") && received.contains("host: a.test\r\n"), "{received}");
    instance.send("HTTP/1.0 200 OK\r\nKeep-Alive: timeout=5\r\n\r\nuntil the end").await;
    drop(instance);
    assert_eq!(soon(soon(response).await.unwrap().collect()).await.unwrap().to_bytes(), "until the end");
}

#[tokio::test]
async fn the_shutdown_lets_open_streams_finish() {
    let mut proxy = Proxy::start().await;
    let mut client = connect(&proxy).await;
    let refused = soon(client.send_request(request("HEAD", "b.test", "text/plain").0)).await.unwrap();
    assert_eq!(refused.status(), 404);
    assert!(soon(refused.collect()).await.unwrap().to_bytes().is_empty());

    let response = client.send_request(request("POST", "a.test", "text/plain").0);
    let mut instance = proxy.accept().await;
    proxy.stop.cancel();
    assert!(proxy.status().await.is_stopping);
    instance.serve().await;
    assert_eq!(soon(soon(response).await.unwrap().collect()).await.unwrap().to_bytes(), "ok");
    soon(proxy.task).await.unwrap();
}

#[tokio::test]
async fn an_upload_is_not_reset_right_after_an_early_response() {
    let proxy = Proxy::start().await;
    let mut client = connect(&proxy).await;
    let (request, frames) = request("POST", "b.test", "text/plain");
    let refused = soon(client.send_request(request)).await.unwrap();
    assert_eq!(refused.status(), 404);
    // More than the flow control windows hold.
    for _ in 0..64 {
        frames.unbounded_send(Ok(Frame::data(vec![0; 64 << 10].into()))).unwrap();
    }
    eventually(|| frames.is_empty()).await;
    assert!(!frames.is_closed());
}

#[tokio::test]
async fn streams_beyond_the_limit_of_a_server_get_another_connection() {
    let proxy = Proxy::start().await;
    let mut client = connect(&proxy).await;
    let Proxy { instance, .. } = proxy;
    tokio::spawn(async move {
        let echo =
            service_fn(|request: Request<Incoming>| async { Ok::<_, Infallible>(Response::new(request.into_body())) });
        let mut server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        loop {
            let io = TokioIo::new(instance.accept().await.unwrap().0);
            tokio::spawn(server.max_concurrent_streams(2).serve_connection(io, echo));
        }
    });
    let mut open = Vec::new();
    for _ in 0..7 {
        let (stream, frames) = request("POST", "a.test", "application/grpc");
        let response = soon(client.send_request(stream)).await.unwrap();
        assert_eq!(response.status(), 200);
        open.push((response, frames));
    }
    assert_eq!(open.len(), 7);
}

#[tokio::test]
async fn a_refused_stream_is_sent_again_with_its_body() {
    let proxy = Proxy::start().await;
    let (call, frames) = request("POST", "a.test", "application/grpc");
    let mut client = connect(&proxy).await;
    let response = client.send_request(call);
    frames.unbounded_send(Ok(Frame::data("ping".into()))).unwrap();
    for is_refused in [true, false] {
        let mut server = h2::server::handshake(proxy.accept().await.0).await.unwrap();
        let (request, mut respond) = soon(server.accept()).await.unwrap().unwrap();
        tokio::spawn(async move { while server.accept().await.is_some() {} });
        let mut body = request.into_body();
        assert_eq!(soon(body.data()).await.unwrap().unwrap(), "ping");
        match is_refused {
            true => respond.send_reset(h2::Reason::REFUSED_STREAM),
            false => drop(respond.send_response(Response::new(()), true).unwrap()),
        }
    }
    assert_eq!(soon(response).await.unwrap().status(), 200);
}

#[tokio::test]
async fn a_quiet_grpc_stream_ends_as_unavailable() {
    let mut proxy = Proxy::start().await;
    proxy.edit(|table| table.routes[0].idle_seconds = 1).await;
    let (call, _frames) = request("POST", "a.test", "application/grpc");
    let mut client = connect(&proxy).await;
    let response = client.send_request(call);
    let echo =
        service_fn(|request: Request<Incoming>| async { Ok::<_, Infallible>(Response::new(request.into_body())) });
    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    tokio::spawn(server.serve_connection(TokioIo::new(proxy.accept().await.0), echo));
    let body = soon(soon(response).await.unwrap().collect()).await.unwrap();
    assert_eq!(body.trailers().unwrap()["grpc-status"], "14");
}
