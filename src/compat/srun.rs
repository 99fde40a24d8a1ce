//! srun's HTTP API without a token. A shell.
//!
//! The node implements the routes under `/api/`. This listener forwards requests to them with its own token.

use std::io;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::header::{self, HeaderName};
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use narun_client::Client;

use crate::http::{self, Handler, Hostnames, Response};
use crate::listener::Permit;

/// The request headers that are forwarded. Credentials and forwarding headers are not among them.
const FORWARDED: [HeaderName; 4] =
    [header::CONNECTION, header::UPGRADE, header::SEC_WEBSOCKET_KEY, header::SEC_WEBSOCKET_VERSION];

struct Srun {
    client: Client,
    node: String,
}

/// Serves forever. Commands run on `node`, which may be `local` or `any`.
pub async fn serve(listener: TcpListener, hostnames: Hostnames, client: Client, node: String) {
    http::serve(listener, None, hostnames, Srun { client, node }).await;
}

impl Handler for Srun {
    async fn handle(&self, request: Request<Incoming>, permit: Permit) -> Response {
        self.forward(request, permit).await.unwrap_or_else(|(status, message)| error(status, &message))
    }

    fn forbidden(message: &str) -> Response {
        error(StatusCode::FORBIDDEN, message)
    }
}

impl Srun {
    async fn forward(&self, mut request: Request<Incoming>, permit: Permit) -> Result<Response, (StatusCode, String)> {
        let path = request.uri().path().to_owned();
        if !is_route(&path) {
            return Err((StatusCode::NOT_FOUND, "Not found; `narun ui` opens the web UI".to_owned()));
        }
        let upgrade = hyper::upgrade::on(&mut request);
        let (head, body) = request.into_parts();
        let invalid = |why: String| (StatusCode::BAD_REQUEST, format!("Invalid request: {why}"));
        let mut body = http::body_of(body).await.map_err(invalid)?.to_vec();
        if head.method == Method::POST && path == "/api/jobs" {
            let given: Value = serde_json::from_slice(&body).map_err(|error| invalid(error.to_string()))?;
            let command = given["command"].as_str().ok_or_else(|| invalid("`command` must be a string".to_owned()))?;
            body = json!({ "command": command, "node": self.node }).to_string().into_bytes();
        }
        let headers = FORWARDED.into_iter().filter_map(|name| Some((name.clone(), head.headers.get(name)?.clone())));
        let forwarded = self.client.forward(head.method.clone(), &path, headers.collect(), body);
        let mut response = forwarded.await.map_err(|error| (StatusCode::BAD_GATEWAY, error.to_string()))?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            tokio::spawn(join(upgrade, hyper::upgrade::on(&mut response), permit));
        }
        Ok(response.map(|body| body.map_err(io::Error::other).boxed_unsync()))
    }
}

/// Whether a path is one of srun's. A proxy before the node could resolve any other character to another route.
fn is_route(path: &str) -> bool {
    let is_plain = path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-".contains(&byte));
    is_plain && (["/api/version", "/api/jobs"].contains(&path) || path.starts_with("/api/jobs/"))
}

/// Copies between the two ends of a WebSocket until it closes.
async fn join(client: OnUpgrade, node: OnUpgrade, _permit: Permit) {
    if let (Ok(client), Ok(node)) = tokio::join!(client, node) {
        // Either side may disconnect at any time.
        let _ = tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(node)).await;
    }
}

fn error(status: StatusCode, message: &str) -> Response {
    http::json(status, &json!({ "error": message }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_routes_of_srun_are_forwarded() {
        assert!(["/api/version", "/api/jobs", "/api/jobs/3fa9/logs"].into_iter().all(is_route));
        assert!(!["/", "/v1/jobs", "/api/jobs/../../v1/jobs", "/api/jobs/%2e%2e"].into_iter().any(is_route));
    }
}
