//! Sends requests to one repository, with its authentication and redirects. Shell.
//!
//! A registry may challenge any request, so the first one carries no credentials, and a rejected token is renewed in
//! the same way as a missing one. Every body that is held in memory has a size limit.

use std::time::{Duration, SystemTime};

use data_encoding::BASE64;
use parking_lot::Mutex;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue, LOCATION, WWW_AUTHENTICATE};
use reqwest::redirect::Policy;
use reqwest::{Client, Method, Response, StatusCode, Url};
use serde::Deserialize;

use narun_client::web::retry_after;
use narun_core::oci::{DOCKER_HUB, Reference};
use narun_core::refusal::Refusal;

use super::challenge::Challenge;
use super::failure::{self, Failure};
use crate::in_thread;

/// The host that serves Docker Hub's API.
const DOCKER_HUB_API: &str = "registry-1.docker.io";

/// A registry that accepts no connection for this long is unreachable.
const CONNECT_WITHIN: Duration = Duration::from_secs(10);

/// How long a response may stall, and how long one that is not a layer may take as a whole.
const RESPONSE_WITHIN: Duration = Duration::from_secs(60);

/// The size limit of an error or a token in bytes. The longest tokens, those of ECR, have a few kilobytes.
const NOTICE_LEN_MAX: u64 = 256 << 10;

/// As in Docker. Public registries redirect once, to their storage.
const REDIRECTS_MAX: usize = 10;

pub(super) struct Session {
    client: Client,
    /// The URL of the repository, with a final `/`.
    base: Url,
    repository: String,
    /// The account, as a value of `Authorization`.
    basic: Option<HeaderValue>,
    /// The answer to the last challenge.
    authorization: Mutex<Option<HeaderValue>>,
}

/// The response of a token server. OAuth 2.0 has the second name.
#[derive(Deserialize)]
struct Granted {
    token: Option<String>,
    access_token: Option<String>,
}

impl Session {
    pub(super) async fn new(
        reference: &Reference,
        account: Option<&(String, String)>,
        is_plain_http: bool,
    ) -> Result<Self, Refusal> {
        let host = Some(reference.registry()).filter(|name| *name != DOCKER_HUB).unwrap_or(DOCKER_HUB_API);
        let (scheme, repository) = (if is_plain_http { "http" } else { "https" }, reference.repository().to_owned());
        let base = format!("{scheme}://{host}/v2/{repository}/").parse();
        let base = base.map_err(|error| Refusal::invalid(format!("invalid registry `{host}`: {error}")))?;
        let basic = account.map(|(user, password)| BASE64.encode(format!("{user}:{password}").as_bytes()));
        // Fails if a provider is installed already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        // This reads the host's certificates.
        let client = in_thread(|| {
            let builder = Client::builder().user_agent(concat!("narun/", env!("CARGO_PKG_VERSION")));
            let builder = builder.connect_timeout(CONNECT_WITHIN).read_timeout(RESPONSE_WITHIN);
            builder.redirect(Policy::none()).build().map_err(|error| {
                Refusal::unavailable(format!("cannot set up TLS: {}", failure::cause(&error)))
                    .hint("install the package `ca-certificates` on the node")
            })
        });
        let basic = basic.and_then(|encoded| credentials("Basic", &encoded));
        Ok(Self { client: client.await?, base, repository, basic, authorization: Mutex::default() })
    }

    /// Returns the head of a successful response. `path` is relative to the repository.
    pub(super) async fn send(&self, method: Method, path: &str, headers: HeaderMap) -> Result<Response, Failure> {
        in_time(async {
            let url = self.base.join(path).map_err(|_| Failure::not_a_registry())?;
            let known = self.authorization.lock().clone();
            let mut response = self.follow(&method, &url, &headers, known).await?;
            // The storage to which a registry redirects has no right to the account.
            if response.status() == StatusCode::UNAUTHORIZED && response.url().origin() == url.origin() {
                let answer = self.answer(response.headers()).await?;
                *self.authorization.lock() = Some(answer.clone());
                response = self.follow(&method, &url, &headers, Some(answer)).await?;
            }
            successful(response).await
        })
        .await
    }

    /// Returns a whole body of at most `len_max` bytes.
    pub(super) async fn fetch(&self, path: &str, headers: HeaderMap, len_max: u64) -> Result<Vec<u8>, Failure> {
        in_time(async { body(self.send(Method::GET, path, headers).await?, len_max).await }).await
    }

    /// Follows redirects. Only the origin of `url` gets the credentials.
    async fn follow(
        &self,
        method: &Method,
        url: &Url,
        headers: &HeaderMap,
        authorization: Option<HeaderValue>,
    ) -> Result<Response, Failure> {
        let mut next = url.clone();
        for _ in 0..=REDIRECTS_MAX {
            let mut headers = headers.clone();
            headers
                .extend(authorization.clone().filter(|_| next.origin() == url.origin()).map(|it| (AUTHORIZATION, it)));
            let response = self.client.request(method.clone(), next.clone()).headers(headers).send().await?;
            let Some(location) = response.headers().get(LOCATION).filter(|_| response.status().is_redirection()) else {
                return Ok(response);
            };
            next = next.join(&String::from_utf8_lossy(location.as_bytes())).map_err(|_| Failure::not_a_registry())?;
        }
        Err(Refusal::invalid(format!("the registry redirects more than {REDIRECTS_MAX} times")).into())
    }

    async fn answer(&self, challenged: &HeaderMap) -> Result<HeaderValue, Failure> {
        let offers = challenged.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
        match Challenge::select(offers, &self.repository).ok_or(Failure::Denied)? {
            Challenge::Basic => self.basic.clone().ok_or(Failure::Denied),
            Challenge::Token(url) => {
                let response = self.follow(&Method::GET, &url, &HeaderMap::new(), self.basic.clone()).await?;
                let response = successful(response).await.map_err(Failure::of_token_server)?;
                // The parser's message could quote the token.
                let granted = serde_json::from_slice::<Granted>(&body(response, NOTICE_LEN_MAX).await?).ok();
                let token = granted.and_then(|it| it.token.filter(|token| !token.is_empty()).or(it.access_token));
                token.and_then(|token| credentials("Bearer", &token)).ok_or_else(Failure::not_a_registry)
            }
        }
    }
}

fn credentials(scheme: &str, text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::try_from(format!("{scheme} {text}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

async fn in_time<T>(request: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let response = tokio::time::timeout(RESPONSE_WITHIN, request).await;
    response.map_err(|_| Failure::Unreachable(format!("no response within {RESPONSE_WITHIN:?}")))?
}

async fn successful(response: Response) -> Result<Response, Failure> {
    let (status, wait) = (response.status(), retry_after(response.headers(), SystemTime::now()));
    if status.is_success() {
        return Ok(response);
    }
    Err(Failure::of_response(status.as_u16(), wait, &body(response, NOTICE_LEN_MAX).await.unwrap_or_default()))
}

async fn body(mut response: Response, len_max: u64) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    while let Some(piece) = response.chunk().await? {
        if (bytes.len() + piece.len()) as u64 > len_max {
            return Err(Refusal::invalid(format!("a response is larger than {} KiB", len_max >> 10)).into());
        }
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes)
}
