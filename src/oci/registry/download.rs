//! Downloads a blob, and continues it after a broken connection. Shell.

use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures::StreamExt;
use reqwest::header::{CONTENT_RANGE, HeaderMap, RANGE};
use reqwest::{Method, Response, StatusCode};

use narun_core::oci::Digest;

use super::failure::{self, Failure};
use super::patiently;
use super::session::Session;
use crate::Content;

/// How often the connection of one blob may break. Some proxies close every connection after a minute.
const BREAKS_MAX: u32 = 1_000;

struct Download {
    session: Arc<Session>,
    path: String,
    response: Response,
    /// The position in the blob of the next byte of `response`.
    received: u64,
    /// The number of bytes that were passed on. A server without ranges sends them again.
    delivered: u64,
    breaks: u32,
    /// The number of failures since a byte was passed on.
    failures: usize,
}

/// The bytes of a blob, unverified. URLs in descriptors are not followed.
pub(super) async fn start(session: &Arc<Session>, digest: Digest) -> Result<Content, Failure> {
    let path = format!("blobs/{digest}");
    let response = patiently(|| session.send(Method::GET, &path, HeaderMap::new())).await?;
    let download =
        Download { session: session.clone(), path, response, received: 0, delivered: 0, breaks: 0, failures: 0 };
    let next = |mut download: Download| async move { Ok(download.next().await?.map(|piece| (piece, download))) };
    Ok(futures::stream::try_unfold(download, next).fuse().boxed())
}

impl Download {
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            match self.response.chunk().await {
                Ok(None) => return Ok(None),
                Ok(Some(mut piece)) => {
                    let repeated = (self.delivered - self.received).min(piece.len() as u64);
                    self.received += piece.len() as u64;
                    piece.advance(repeated as usize);
                    if !piece.is_empty() {
                        (self.delivered, self.failures) = (self.received, 0);
                        return Ok(Some(piece));
                    }
                }
                Err(error) => {
                    let cause = failure::cause(&error.without_url());
                    self.resume(&cause).await.ok_or_else(|| io::Error::other(cause))?;
                }
            }
        }
    }

    async fn resume(&mut self, cause: &str) -> Option<()> {
        self.breaks = Some(self.breaks + 1).filter(|breaks| *breaks <= BREAKS_MAX)?;
        let range = HeaderMap::from_iter([(RANGE, format!("bytes={}-", self.delivered).try_into().ok()?)]);
        let mut failure = Failure::Interrupted(cause.to_owned());
        self.response = loop {
            tokio::time::sleep(failure.pause(self.failures)?).await;
            self.failures += 1;
            failure = match self.session.send(Method::GET, &self.path, range.clone()).await {
                Ok(response) => break response,
                // The server was reachable a moment ago, so it may be restarting.
                Err(Failure::Unreachable(cause)) => Failure::Interrupted(cause),
                Err(failure) => failure,
            };
        };
        self.received = first_byte(&self.response).filter(|first| *first <= self.delivered)?;
        Some(())
    }
}

/// The position in the blob at which a response starts (RFC 9110, section 14.4).
fn first_byte(response: &Response) -> Option<u64> {
    if response.status() != StatusCode::PARTIAL_CONTENT {
        return Some(0);
    }
    let range = response.headers().get(CONTENT_RANGE)?.to_str().ok()?;
    range.strip_prefix("bytes ")?.split('-').next()?.parse().ok()
}
