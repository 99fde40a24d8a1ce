//! The protocol of k1s: one JSON object per TCP connection, and one response. A shell.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::{K1s, MALFORMED};
use crate::listener::{self, REQUEST_LEN_MAX, REQUEST_WITHIN};

/// How long input after the request is discarded. Closing a socket with unread input resets it, and loses the response.
const LINGER: Duration = Duration::from_secs(1);

/// Maximum size of a response: the longest list of the largest jobs.
const RESPONSE_LEN_MAX: u64 = 512 << 20;

/// Serves forever.
pub async fn serve(listener: TcpListener, k1s: K1s) {
    let k1s = Arc::new(k1s);
    listener::accept(listener, |stream, _| {
        let k1s = k1s.clone();
        // A failed connection concerns only its client.
        async move { drop(connection(stream, &k1s).await) }
    })
    .await;
}

async fn connection(mut stream: TcpStream, k1s: &K1s) -> io::Result<()> {
    let response = match timeout(REQUEST_WITHIN, request(&mut stream)).await {
        Ok(Some(request)) => k1s.respond(&request).await,
        _ => MALFORMED.to_owned(),
    };
    timeout(REQUEST_WITHIN, stream.write_all(response.as_bytes())).await??;
    stream.shutdown().await?;
    timeout(LINGER, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await?.map(drop)
}

/// Reads until the input is JSON, because k1s requires no line end. Anything else fails at its first byte, which
/// includes the HTTP request of a web page.
async fn request(stream: &mut TcpStream) -> Option<Value> {
    let mut bytes = Vec::new();
    loop {
        bytes.reserve(4_096);
        if stream.read_buf(&mut bytes).await.ok()? == 0 || bytes.len() > REQUEST_LEN_MAX {
            return None;
        }
        match serde_json::from_slice(&bytes) {
            Err(error) if error.is_eof() && !bytes.ends_with(b"\n") => {}
            parsed => return parsed.ok(),
        }
    }
}

/// Sends a command to a listener, and returns its response.
pub async fn send(host: &str, port: u16, request: &Value) -> io::Result<String> {
    let mut stream = timeout(REQUEST_WITHIN, TcpStream::connect((host, port))).await??;
    stream.write_all(format!("{request}\n").as_bytes()).await?;
    let mut response = String::new();
    stream.take(RESPONSE_LEN_MAX).read_to_string(&mut response).await?;
    Ok(response)
}
