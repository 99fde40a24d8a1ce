//! Corrects the status of responses that the S3 library would misread. Shell.
//!
//! - `rclone serve s3` sends a partial response with the status 200 instead of 206.
//! - The library reads any XML document as a listing, so an error with the status 200 would be an empty listing.

use futures::future::BoxFuture;
use hyper::StatusCode;
use hyper::header::CONTENT_RANGE;
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService};

/// Wraps another connector.
#[derive(Debug)]
pub(super) struct CorrectingConnector<C>(pub(super) C);

#[derive(Debug)]
struct Correcting(HttpClient);

impl<C: HttpConnector> HttpConnector for CorrectingConnector<C> {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Correcting(self.0.connect(options)?)))
    }
}

impl HttpService for Correcting {
    // This is the signature that `async_trait` generates.
    fn call<'this, 'future>(&'this self, request: HttpRequest) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'this: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let is_listing = request.uri().query().is_some_and(|query| query.split('&').any(|it| it == "list-type=2"));
            let (mut head, mut body) = self.0.execute(request).await?.into_parts();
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
