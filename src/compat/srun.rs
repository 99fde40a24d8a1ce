//! srun's HTTP API without a token. A shell.
//!
//! The node implements the routes under `/api/`. This listener forwards requests to them with its own token, if
//! they are about its own commands.

use std::collections::BTreeMap;
use std::io;

use http_body_util::BodyExt;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use narun_client::wire::legacy_jobs::SRUN_FORM;
use narun_client::{Client, ClientError};

use crate::http::{self, Handler, Hostnames, Received, Response};
use crate::listener::Permit;
use crate::origin::{Origin, TOOL_KEY};
use crate::tagged;

/// The value of [`TOOL_KEY`].
const TOOL: &str = "srun";

const JOBS: &str = "/api/jobs";

/// The request headers that are forwarded. Credentials and forwarding headers are not among them.
const FORWARDED: [HeaderName; 4] =
    [header::CONNECTION, header::UPGRADE, header::SEC_WEBSOCKET_KEY, header::SEC_WEBSOCKET_VERSION];

struct Srun {
    client: Client,
    origin: Origin,
    node: String,
}

/// Serves forever. Commands run on `node`, which may be `local` or `any`.
pub async fn serve(listener: TcpListener, hostnames: Hostnames, client: Client, origin: Origin, node: String) {
    http::serve(listener, None, hostnames, Srun { client, origin, node }).await;
}

impl Handler for Srun {
    async fn handle(&self, request: Request<Received>, permit: Permit) -> Response {
        self.forward(request, permit).await.unwrap_or_else(|(status, message)| error(status, &message))
    }

    fn forbidden(message: &str) -> Response {
        error(StatusCode::FORBIDDEN, message)
    }
}

impl Srun {
    async fn forward(&self, mut request: Request<Received>, permit: Permit) -> Result<Response, (StatusCode, String)> {
        let mut path = request.uri().path().to_owned();
        if !is_route(&path) {
            return Err((StatusCode::NOT_FOUND, "Not found; `narun ui` opens the web UI".to_owned()));
        }
        let upgrade = hyper::upgrade::on(&mut request);
        let (head, body) = request.into_parts();
        let invalid = |why: String| (StatusCode::BAD_REQUEST, format!("Invalid request: {why}"));
        let mut body = body.map_err(invalid)?.to_vec();
        if let Some((id, rest)) = job_in(&path) {
            let id = tagged::id(&self.client, &self.origin, TOOL, id).await.map_err(failed_lookup)?;
            path = format!("{JOBS}/{}{rest}", id.ok_or_else(not_found)?);
        } else if path == JOBS && head.method != Method::POST {
            let filter = self.origin.filter(TOOL_KEY, TOOL);
            path = format!("{JOBS}?{}", narun_client::query_text(&[("metadata", &filter)]));
        } else if path == JOBS {
            let given: Value = serde_json::from_slice(&body).map_err(|error| invalid(error.to_string()))?;
            let command = given["command"].as_str().ok_or_else(|| invalid("`command` must be a string".to_owned()))?;
            let metadata: BTreeMap<String, String> =
                self.origin.metadata().into_iter().chain([(TOOL_KEY.to_owned(), TOOL.to_owned())]).collect();
            body = json!({ "command": command, "node": self.node, "metadata": metadata }).to_string().into_bytes();
        }
        let headers = FORWARDED.into_iter().filter_map(|name| Some((name.clone(), head.headers.get(name)?.clone())));
        let headers = headers.chain([(HeaderName::from_static(SRUN_FORM), HeaderValue::from_static("1"))]);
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
    is_plain && (["/api/version", JOBS].contains(&path) || job_in(path).is_some())
}

/// The job ID in a path, and the rest of the path.
fn job_in(path: &str) -> Option<(&str, &str)> {
    let below = path.strip_prefix(JOBS)?.strip_prefix('/')?;
    Some(below.split_at(below.find('/').unwrap_or(below.len()))).filter(|(id, _)| !id.is_empty())
}

fn not_found() -> (StatusCode, String) {
    (StatusCode::NOT_FOUND, "Job not found".to_owned())
}

fn failed_lookup(error: ClientError) -> (StatusCode, String) {
    let code = if let ClientError::Refused(words) = &error { words.code.as_str() } else { "" };
    match code {
        // Not a job ID, or a prefix of several.
        "invalid" | "conflict" => not_found(),
        "no_token" => (StatusCode::UNAUTHORIZED, error.to_string()),
        _ => (StatusCode::BAD_GATEWAY, error.to_string()),
    }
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
        assert_eq!(job_in("/api/jobs/3fa9/logs"), Some(("3fa9", "/logs")));
        assert!(!is_route("/api/jobs//3fa9"));
    }
}
