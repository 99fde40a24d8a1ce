//! Accepts a partial response with the status 200 instead of 206, as `rclone serve s3` sends it. Shell.

use futures::future::BoxFuture;
use hyper::StatusCode;
use hyper::header::CONTENT_RANGE;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};

#[derive(Debug)]
pub(super) struct LenientConnector;

#[derive(Debug)]
struct Lenient(HttpClient);

impl HttpConnector for LenientConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Lenient(ReqwestConnector::default().connect(options)?)))
    }
}

impl HttpService for Lenient {
    // This is the signature that `async_trait` generates.
    fn call<'this, 'future>(&'this self, request: HttpRequest) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'this: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let mut response = self.0.execute(request).await?;
            if response.status() == StatusCode::OK && response.headers().contains_key(CONTENT_RANGE) {
                *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            }
            Ok(response)
        })
    }
}
