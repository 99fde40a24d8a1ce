//! Exports secrets, which are collected on this node and immediately encrypted for the user. Wiring.

use std::time::Duration;

use axum::Json;
use data_encoding::BASE64;
use zeroize::Zeroizing;

use narun_client::wire::Hidden;
use narun_client::wire::export::{PlainSecret, SecretsExport, SecretsExported};
use narun_core::ids::SecretName;
use narun_core::refusal::Refusal;
use narun_core::secret_value::SecretValue;
use narun_engine::input::NewSecret;
use narun_engine::view::View;
use narun_secrets::export::{Lock, lock};
use narun_sys::blocking;

use crate::server::error::{ApiError, Body};
use crate::state::{ApiState, State};

/// How long to wait for other nodes to share the secrets that this node cannot read.
const GIVEN_WITHIN: Duration = Duration::from_secs(15);

/// `POST /v1/secrets/export`
pub(crate) async fn secrets(
    State(state): State<ApiState>,
    Body(asked): Body<SecretsExport>,
) -> Result<Json<SecretsExported>, ApiError> {
    let lock_with = match (asked.passphrase, asked.recipients) {
        (Some(passphrase), recipients) if recipients.is_empty() && !passphrase.expose().is_empty() => {
            Lock::Passphrase(passphrase.expose().to_owned().into())
        }
        (None, recipients) if !recipients.is_empty() => Lock::Recipients(recipients),
        _ => return Err(Refusal::invalid("expected exactly one of `recipients` and `passphrase`").into()),
    };
    let names: Vec<SecretName> = state.node.view().secrets.iter().map(|secret| secret.name.clone()).collect();
    let names: Vec<SecretName> =
        names.into_iter().filter(|name| !asked.without.iter().any(|one| one == name.as_str())).collect();
    // Request all secrets first, because some must come from other nodes.
    for name in &names {
        state.node.ask_for_secret(name.clone()).await?;
    }
    let is_readable = |view: &View, name: &SecretName| {
        let secret = view.secrets.iter().find(|secret| secret.name == *name);
        secret.is_none_or(|secret| view.me.name.as_ref().is_some_and(|me| secret.readers.contains(me)))
    };
    let all = state.node.when(|view| names.iter().all(|name| is_readable(view, name)).then_some(()));
    if tokio::time::timeout(GIVEN_WITHIN, all).await.is_err() {
        let view = state.node.view();
        let missing: Vec<String> =
            names.iter().filter(|name| !is_readable(&view, name)).map(|name| format!("`{name}`")).collect();
        let text = format!("this node cannot read {}, and no node that can has responded", missing.join(", "));
        return Err(Refusal::unavailable(text)
            .hint("`narun secret list -o json` shows which nodes can read a secret; `--without-secret NAME` omits it")
            .into());
    }
    let mut plain = Vec::new();
    for name in names {
        let value = value_of(&state, name.clone()).await?;
        let Some(value) = value else { continue };
        let value_base64 = Hidden::new(BASE64.encode(value.expose()));
        plain.push(PlainSecret { name: name.to_string(), value_base64 });
    }
    let count = plain.len();
    let text = Zeroizing::new(serde_json::to_vec(&plain).map_err(Refusal::invalid)?);
    // Stretching a passphrase takes about a second.
    let sealed = blocking(move || lock(&text, &lock_with)).await.map_err(Refusal::invalid)?;
    Ok(Json(SecretsExported { sealed: BASE64.encode(&sealed), count }))
}

/// The value of a secret, or `None` if it has been deleted in the meantime.
pub(crate) async fn value_of(state: &ApiState, name: SecretName) -> Result<Option<SecretValue>, Refusal> {
    let text = name.to_string();
    let unchanged = NewSecret::unchanged(name);
    let current = state.node.seal_for(unchanged).await?.current;
    let Some((version, sealed)) = current else { return Ok(None) };
    let opened = state.vault.open(&text, version, &sealed);
    opened.map(Some).map_err(|error| Refusal::unavailable(format!("cannot read `{text}`: {error}")))
}
