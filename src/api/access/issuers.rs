//! Fetches and caches the public keys of OIDC issuers (OpenID Connect Discovery 1.0). A shell.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use narun_core::shell_error::ShellError;
use narun_core::{permanent, temporary};
use narun_engine::access::oidc::is_trusted_url;

use super::jwt::{Jwt, Key};

/// How long keys are used before they are fetched again, so that a withdrawn key stops working.
const FRESH_FOR: Duration = Duration::from_secs(600);

/// The minimum time between two fetches from one issuer. Anyone can send a token with an unknown key.
const FETCH_PAUSE: Duration = Duration::from_secs(5);

/// The time limit of both requests to an issuer.
const FETCHED_WITHIN: Duration = Duration::from_secs(10);

/// The maximum size of a discovery document or a key set, in bytes. Those of large providers have 20 KiB.
const DOCUMENT_LEN_MAX: usize = 512 << 10;

/// The issuers that rules name, by URL. Each is locked while its keys are fetched.
#[derive(Default)]
pub struct Issuers(Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<CachedKeys>>>>);

#[derive(Default)]
struct CachedKeys {
    /// The keys, and when they were fetched.
    keys: Option<(Vec<Key>, Instant)>,
    /// The end of the last attempt, and its error.
    tried: Option<(Instant, Option<ShellError>)>,
}

impl Issuers {
    /// Whether an issuer has signed a token. The error says why its keys are unavailable.
    pub(super) async fn has_signed(&self, issuer: &str, token: &Jwt<'_>) -> Result<bool, ShellError> {
        let known = self.0.lock().entry(issuer.to_owned()).or_default().clone();
        let mut known = known.lock().await;
        let verifies = |known: &CachedKeys| {
            known.keys.as_ref().is_some_and(|(keys, at)| at.elapsed() < FRESH_FOR && token.is_signed_by(keys))
        };
        if verifies(&known) {
            return Ok(true);
        }
        if known.tried.as_ref().is_none_or(|(at, _)| at.elapsed() >= FETCH_PAUSE) {
            let late = |_| Err(temporary!("no response within {} s", FETCHED_WITHIN.as_secs()));
            let fetched = timeout(FETCHED_WITHIN, keys_of(issuer)).await.unwrap_or_else(late);
            let error = fetched.map(|keys| known.keys = Some((keys, Instant::now()))).err();
            known.tried = Some((Instant::now(), error));
        }
        match &known.tried {
            Some((_, Some(error))) => Err(error.clone()),
            _ => Ok(verifies(&known)),
        }
    }
}

async fn keys_of(issuer: &str) -> Result<Vec<Key>, ShellError> {
    #[derive(Deserialize)]
    struct Discovery {
        issuer: String,
        jwks_uri: String,
    }
    #[derive(Deserialize)]
    struct KeySet {
        keys: Vec<serde_json::Value>,
    }
    let issuer = issuer.trim_end_matches('/');
    let found: Discovery = get(&format!("{issuer}/.well-known/openid-configuration")).await?;
    if found.issuer.trim_end_matches('/') != issuer {
        return Err(permanent!("its discovery document names the issuer `{}`", found.issuer.escape_debug()));
    }
    if !is_trusted_url(&found.jwks_uri) || (issuer.starts_with("https:") && !found.jwks_uri.starts_with("https:")) {
        return Err(permanent!("its keys are at `{}`, which is not an HTTPS URL", found.jwks_uri.escape_debug()));
    }
    let set: KeySet = get(&found.jwks_uri).await?;
    // A set may have keys of kinds that narun does not know.
    Ok(set.keys.into_iter().filter_map(|key| serde_json::from_value(key).ok()).collect())
}

async fn get<T: DeserializeOwned>(url: &str) -> Result<T, ShellError> {
    let body = narun_client::web::get(url, None, DOCUMENT_LEN_MAX).await;
    let body = body.map_err(|error| temporary!("`{url}`: {error}"))?;
    serde_json::from_slice(&body).map_err(|error| temporary!("`{url}`: invalid document: {error}"))
}
