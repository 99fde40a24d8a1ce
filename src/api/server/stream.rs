//! Streaming responses: JSON lines, Server-Sent Events or a WebSocket, as the client chooses. Wiring.
//!
//! Items may have IDs. A client that reconnects with the last ID, as browsers do automatically, resumes after that
//! item.
//!
//! The web UI uses WebSockets for all streams, because browsers open only six other connections to one host.

use std::io;
use std::time::Duration;

use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::extract::connect_info::ConnectInfo;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, HeaderName, SEC_WEBSOCKET_KEY};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::stream::{BoxStream, SplitStream};
use futures::{SinkExt, Stream, StreamExt, future};
use serde::Serialize;
use tokio::time::{Instant, interval_at};
use tokio_util::sync::CancellationToken;

use narun_client::wire::ErrorWords;
use narun_core::refusal::Refusal;

use super::error::ApiError;
use super::peer::{Caller, Origin};
use crate::access::caller::Access;
use crate::access::credentials::PROTOCOL;

/// Keep-alive interval of an idle stream. Proxies close idle connections after a minute.
pub(crate) const ALIVE_EVERY: Duration = Duration::from_secs(15);

/// The WebSocket subprotocol that batches several items per message, one per line.
const MANY_PROTOCOL: &str = "narun.lines";

/// Maximum number of items per message. A browser spends more time per message than on its content.
const AT_ONCE: usize = 500;

/// With the value `no`, nginx passes on each item at once, even if it buffers other responses.
const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// An item of a stream, with its ID if a client can resume after it.
pub(crate) struct Piece<T>(pub(crate) Option<String>, pub(crate) T);

/// An item on the wire. The item that reports the end of the caller's token starts with the key `error`.
#[derive(Serialize)]
struct Item<T> {
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ErrorWords>,
    #[serde(flatten)]
    item: T,
}

/// The stream format that a client requested.
pub(crate) struct Form {
    upgrade: Option<WebSocketUpgrade>,
    is_local: bool,
    is_sse: bool,
    /// The ID of the last item that the client received.
    pub(crate) last: Option<String>,
}

impl<S: Send + Sync> FromRequestParts<S> for Form {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let header = |name: &str| parts.headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
        let is_sse = header(ACCEPT.as_str()).is_some_and(|accepted| accepted.contains("text/event-stream"));
        let last = header("last-event-id").filter(|last| !last.is_empty());
        let upgrade = match WebSocketUpgrade::from_request_parts(parts, state).await {
            // The client wants a WebSocket, and could not read any other form.
            Err(rejection) if parts.headers.contains_key(SEC_WEBSOCKET_KEY) => {
                return Err(no_websocket(rejection).into());
            }
            upgrade => upgrade.ok(),
        };
        let caller = parts.extensions.get::<ConnectInfo<Caller>>();
        let is_local = caller.is_none_or(|ConnectInfo(caller)| matches!(caller.origin, Origin::Host(_) | Origin::Step));
        Ok(Self { upgrade, is_local, is_sse, last })
    }
}

impl Form {
    /// Streams the items until they end, the API stops or the caller's token ends. `notice` reports the last case.
    pub(crate) fn answer<T: Serialize + Send + 'static>(
        self,
        pieces: impl Stream<Item = Piece<T>> + Send + 'static,
        (ending, access): (CancellationToken, Access),
        notice: fn(String) -> T,
    ) -> Response {
        let reason = futures::stream::once(async move {
            let Refusal { code, message, hint } = access.ended()?;
            let item = notice(message.clone());
            Some(Piece(None, Item { error: Some(ErrorWords { code: code.word().to_owned(), message, hint }), item }))
        });
        let pieces = pieces.map(|Piece(id, item)| Piece(id, Item { error: None, item }));
        let pieces = pieces.take_until(ending.cancelled_owned()).chain(reason.filter_map(future::ready));
        if let Some(upgrade) = self.upgrade {
            let wants_many = upgrade.requested_protocols().any(|one| one == MANY_PROTOCOL);
            let at_once = if wants_many { AT_ONCE } else { 1 };
            return upgrade.protocols([MANY_PROTOCOL, PROTOCOL]).on_upgrade(async move |socket| {
                let (mut out, told) = socket.split();
                let messages = pieces.ready_chunks(at_once).map(|some| {
                    let texts = some.iter().map(|Piece(_, piece)| serde_json::to_string(piece));
                    texts.collect::<Result<Vec<_>, _>>().map(|texts| texts.join("\n").into())
                });
                let messages = messages.map(|text| text.map_or(Message::Close(None), Message::Text)).boxed();
                let mut messages = with_keep_alives(messages, || Message::Ping(Bytes::new()));
                let tell = async {
                    while let Some(message) = messages.next().await {
                        if out.send(message).await.is_err() {
                            return;
                        }
                    }
                    // The client may have disconnected.
                    let _ = out.close().await;
                };
                tokio::select! {
                    () = tell => {}
                    () = gone(told) => {}
                }
            });
        }
        let (kind, body) = match self.is_sse {
            true => {
                let events = pieces.map(|piece| event(&piece)).boxed();
                ("text/event-stream", with_keep_alives(events, || Ok(Bytes::from_static(b":\n\n"))))
            }
            false => {
                let lines = pieces.map(|Piece(_, piece)| line(&piece)).boxed();
                // JSON allows leading whitespace, so clients need not know about these keep-alives.
                let lines = match self.is_local {
                    true => lines,
                    false => with_keep_alives(lines, || Ok(Bytes::from_static(b" "))),
                };
                ("application/x-ndjson", lines)
            }
        };
        ([(CONTENT_TYPE, kind), (CACHE_CONTROL, "no-store"), (BUFFERING, "no")], Body::from_stream(body))
            .into_response()
    }
}

/// The refusal of a request that is not a valid WebSocket handshake.
pub(crate) fn no_websocket(rejection: WebSocketUpgradeRejection) -> Refusal {
    Refusal::invalid(format!(
        "this request requires a WebSocket ({}); a proxy must use HTTP/1.1 and pass on the headers `Upgrade` and \
         `Connection`",
        rejection.body_text()
    ))
}

/// Completes when the client closes the socket. Reading the socket also answers pings.
pub(crate) async fn gone(told: SplitStream<WebSocket>) {
    told.take_while(|message| future::ready(message.is_ok())).for_each(|_| future::ready(())).await;
}

fn line<T: Serialize>(piece: &T) -> io::Result<Bytes> {
    let mut line = serde_json::to_vec(piece).map_err(io::Error::other)?;
    line.push(b'\n');
    Ok(line.into())
}

/// Formats a server-sent event (HTML Living Standard, 9.2). Compact JSON contains no newlines.
fn event<T: Serialize>(Piece(id, piece): &Piece<T>) -> io::Result<Bytes> {
    let data = serde_json::to_string(piece).map_err(io::Error::other)?;
    let id = id.as_ref().map(|id| format!("id: {id}\n")).unwrap_or_default();
    Ok(format!("{id}data: {data}\n\n").into())
}

fn with_keep_alives<T: Send + 'static>(
    pieces: BoxStream<'static, T>,
    sign: impl Fn() -> T + Send + 'static,
) -> BoxStream<'static, T> {
    let alive = futures::stream::unfold(interval_at(Instant::now() + ALIVE_EVERY, ALIVE_EVERY), async |mut ticks| {
        ticks.tick().await;
        Some((None, ticks))
    });
    // The merged stream ends when the items end.
    let pieces = pieces.map(|piece| Some(Some(piece))).chain(futures::stream::once(future::ready(Some(None))));
    let all = futures::stream::select(pieces, alive);
    let all = all.take_while(|one| future::ready(!matches!(one, Some(None))));
    all.map(move |one| one.flatten().unwrap_or_else(&sign)).boxed()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_tungstenite::tungstenite::protocol::Role;
    use tokio_tungstenite::{WebSocketStream, tungstenite};

    use narun_client::wire::events::EventLine;
    use narun_sys::socket;

    use super::*;
    use crate::testing::{Api, revised, view};

    #[tokio::test]
    async fn a_socket_answers_pings_and_closes_at_once() {
        let api = Api::start(view(), revised).await;
        let mut stream = socket::connect(api.client.socket().unwrap()).await.unwrap();
        let request = "GET /v1/events?follow=true HTTP/1.1\r\nhost: n\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
                       sec-websocket-version: 13\r\nsec-websocket-key: MDEyMzQ1Njc4OWFiY2RlZg==\r\n\r\n";
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        assert!(head.starts_with(b"HTTP/1.1 101"), "{}", String::from_utf8_lossy(&head));
        let mut socket = WebSocketStream::from_raw_socket(stream, Role::Client, None).await;
        socket.send(tungstenite::Message::Ping("a".into())).await.unwrap();
        let over = async {
            while socket.next().await.unwrap().unwrap() != tungstenite::Message::Pong("a".into()) {}
            socket.close(None).await.unwrap();
            while let Some(Ok(_)) = socket.next().await {}
        };
        tokio::time::timeout(ALIVE_EVERY, over).await.expect("it is closed");
    }

    #[test]
    fn the_last_item_of_an_ended_token_is_also_an_error() {
        let json = |error| serde_json::to_string(&Item { error, item: EventLine::Live }).unwrap();
        assert_eq!(json(None), serde_json::to_string(&EventLine::Live).unwrap());
        let last = json(Some(ErrorWords { code: "no_token".into(), message: "revoked".into(), hint: None }));
        assert!(last.starts_with(r#"{"error":"#), "{last}");
        assert_eq!(serde_json::from_str::<EventLine>(&last).unwrap(), EventLine::Live);
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_stream_shows_that_it_lives() {
        let slow = futures::stream::once(async {
            tokio::time::sleep(ALIVE_EVERY * 5 / 2).await;
            "end"
        });
        let all: Vec<&str> = with_keep_alives(slow.boxed(), || "alive").collect().await;
        assert_eq!(all, ["alive", "alive", "end"]);
    }
}
