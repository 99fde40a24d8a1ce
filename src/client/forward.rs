//! Forwards the requests of another tool's clients to the node. A shell.

use std::time::Duration;

use hyper::body::Incoming;
use hyper::{HeaderMap, Method, Response};

use crate::{Client, ClientError, broken, chain, full};

/// Time allowed for a forwarded request, which may wait for a job to stop.
const FORWARDED_WITHIN: Duration = Duration::from_secs(60);

impl Client {
    /// Sends a request with this client's credentials, and returns the response whatever its status.
    pub async fn forward(
        &self,
        method: Method,
        path: &str,
        headers: HeaderMap,
        body: Vec<u8>,
    ) -> Result<Response<Incoming>, ClientError> {
        let mut request = self.ask(method, path).body(full(body)).map_err(broken)?;
        request.headers_mut().extend(headers);
        let mut sender = self.connect().await?;
        let response = tokio::time::timeout(FORWARDED_WITHIN, sender.send_request(request)).await;
        response.map_err(|_| ClientError::TimedOut(FORWARDED_WITHIN))?.map_err(|error| broken(chain(&error)))
    }
}
