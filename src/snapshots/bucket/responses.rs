//! Handles the responses that the S3 library would misread or give up on. Shell.
//!
//! - `rclone serve s3` sends a partial response with the status 200 instead of 206.
//! - The library reads any XML document as a listing, so an error with the status 200 would be an empty listing. For an
//!   upload, it would be a success.
//! - The library does not retry some errors that S3 documents as temporary.
//! - A bucket with Object Lock requires a checksum of each upload. It costs CPU time, so only such buckets get it.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::header::CONTENT_RANGE;
use hyper::http::{request, response};
use hyper::{Method, StatusCode};
use md5::{Digest, Md5};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};

/// The retries of an upload to a busy server. With the client's pauses, they take about two minutes.
const UPLOAD_RETRIES_MAX: usize = 28;

/// Wraps another connector.
#[derive(Debug)]
pub(super) struct CorrectingConnector<C> {
    pub(super) inner: C,
    /// The first and the longest pause between two tries.
    pub(super) retry_after: Range<Duration>,
}

#[derive(Debug)]
struct Correcting {
    inner: HttpClient,
    retry_after: Range<Duration>,
    sends_checksums: AtomicBool,
}

impl<C: HttpConnector> HttpConnector for CorrectingConnector<C> {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let (inner, retry_after) = (self.inner.connect(options)?, self.retry_after.clone());
        Ok(HttpClient::new(Correcting { inner, retry_after, sends_checksums: AtomicBool::new(false) }))
    }
}

impl Correcting {
    async fn upload(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (request, body) = request.into_parts();
        let content = HttpResponseBody::new(body).bytes().await?;
        let (mut retries, mut pause) = (0..UPLOAD_RETRIES_MAX, self.retry_after.start);
        loop {
            let has_checksum = self.sends_checksums.load(Ordering::Relaxed);
            let (mut head, body) = self.send(request.clone(), content.clone(), has_checksum).await?;
            let text = String::from_utf8_lossy(&body);
            if head.status.is_success() && text.contains("<Error>") {
                head.status = StatusCode::BAD_GATEWAY;
            }
            let is_busy = is_temporary(head.status, &text);
            if is_busy && retries.next().is_some() {
                tokio::time::sleep(pause).await;
                pause = self.retry_after.end.min(2 * pause);
            } else if head.status == StatusCode::BAD_REQUEST && !is_busy && !has_checksum {
                self.sends_checksums.store(true, Ordering::Relaxed);
            } else {
                if is_busy {
                    // The library would start over.
                    head.status = StatusCode::FAILED_DEPENDENCY;
                }
                return Ok(HttpResponse::from_parts(head, body.into()));
            }
        }
    }

    async fn send(
        &self,
        mut head: request::Parts,
        content: Bytes,
        has_checksum: bool,
    ) -> Result<(response::Parts, Bytes), HttpError> {
        if has_checksum {
            let checksum = data_encoding::BASE64.encode(&Md5::digest(&content));
            head.headers.insert("content-md5", checksum.parse().expect("Base64 is valid in a header"));
        }
        let (head, body) = self.inner.execute(HttpRequest::from_parts(head, content.into())).await?.into_parts();
        Ok((head, body.bytes().await?))
    }
}

/// Whether the same request may succeed later.
fn is_temporary(status: StatusCode, body: &str) -> bool {
    let codes = ["<Code>RequestTimeout</Code>", "<Code>OperationAborted</Code>"];
    matches!(status.as_u16(), 307 | 408 | 429 | 500 | 502..=504) || codes.iter().any(|code| body.contains(code))
}

impl HttpService for Correcting {
    // This is the signature that `async_trait` generates.
    fn call<'this, 'future>(&'this self, request: HttpRequest) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'this: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            if request.method() == Method::PUT {
                return self.upload(request).await;
            }
            let is_listing = request.uri().query().is_some_and(|query| query.split('&').any(|it| it == "list-type=2"));
            let (mut head, mut body) = self.inner.execute(request).await?.into_parts();
            if is_listing && head.status.is_success() {
                let bytes = body.bytes().await?;
                body = match check_listing(&String::from_utf8_lossy(&bytes)) {
                    Ok(()) => bytes.into(),
                    Err(document) => {
                        // The library retries a server error.
                        head.status = StatusCode::BAD_GATEWAY;
                        document.into()
                    }
                };
            } else if head.status == StatusCode::OK && head.headers.contains_key(CONTENT_RANGE) {
                head.status = StatusCode::PARTIAL_CONTENT;
            }
            Ok(HttpResponse::from_parts(head, body))
        })
    }
}

/// Accepts a whole page of a listing that is the last page or leads to the next. Otherwise returns an error document.
fn check_listing(text: &str) -> Result<(), String> {
    let content = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0.trim());
    let tag = text.split('<').skip(1).find(|tag| !tag.starts_with(['?', '!'])).unwrap_or_default();
    let root = tag.split(|c: char| c == '>' || c.is_whitespace()).next().unwrap_or_default();
    let cause = match root {
        "Error" => return Err(text.to_owned()),
        // Servers differ in the rest of the name.
        _ if !root.contains("List") => "the response is not a listing",
        _ if !text.contains(&format!("</{root}>")) => "the listing is incomplete",
        _ if content("IsTruncated") == Some("true") && content("NextContinuationToken").is_none_or(str::is_empty) => {
            "the listing is truncated and has no continuation token"
        }
        _ => return Ok(()),
    };
    Err(format!("<Error><Code>InvalidListing</Code><Message>{cause}</Message></Error>"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_page_is_a_listing() {
        let page = |content: &str| format!("<?xml?>\n<ListBucketResult xmlns=\"s3\">{content}</ListBucketResult>\n");
        let truncated = "<IsTruncated>true</IsTruncated>";
        for valid in [page(""), page(&format!("{truncated}<NextContinuationToken>a</NextContinuationToken>"))] {
            assert_eq!(check_listing(&valid), Ok(()), "{valid}");
        }
        let others = ["", "ok", "<html></html>", "<Error></Error>", "<ListBucketResult><Contents></Contents>"];
        for invalid in others.map(str::to_owned).into_iter().chain([page(truncated)]) {
            assert!(check_listing(&invalid).is_err(), "{invalid}");
        }
    }
}
