//! What the audit log says about a request whose handler says nothing, and about refused requests. Shell.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use narun_core::ids::SecretName;
use narun_engine::input::NewSecret;
use narun_secrets::redact::Values;

use crate::access::caller::Access;
use crate::state::ApiState;

/// The action of the entry for a refused request.
pub(crate) const REFUSED: &str = "refused";

/// The keys of request bodies whose values are secret or long.
const LEFT_OUT: [&str; 9] =
    ["value", "value_base64", "passphrase", "access_key", "secret_key", "secret", "password", "headers", "page"];

/// How many different refusals of one token are recorded in [`WINDOW`].
const REFUSALS_MAX: usize = 20;
const WINDOW: Duration = Duration::from_secs(60);

/// How many secrets are searched for in a command, besides those of its program. Each is decrypted.
const SECRETS_MAX: usize = 500;

/// Request extension in which the extractor of a JSON body leaves it, for a route that records it.
#[derive(Clone, Default)]
pub(crate) struct RecordedBody(pub(crate) Arc<OnceLock<Vec<u8>>>);

/// The query and the body of a request, without secrets.
pub(crate) fn described(query: Option<&str>, body: Option<&RecordedBody>) -> String {
    let pairs = query.into_iter().flat_map(|query| query.split('&'));
    let mut words: Vec<String> = pairs.filter(|pair| !pair.ends_with("=false")).map(narun_spec::unescaped).collect();
    if let Some(Value::Object(fields)) = body.and_then(|body| serde_json::from_slice(body.0.get()?).ok()) {
        words.extend(fields.into_iter().filter(|(_, value)| !value.is_null()).map(|(key, value)| match value {
            _ if LEFT_OUT.contains(&key.as_str()) => format!("{key}=(given)"),
            Value::String(text) => format!("{key}={}", origin(&text)),
            other => format!("{key}={}", without_paths(other)),
        }));
    }
    words.join(" ")
}

fn without_paths(value: Value) -> Value {
    match value {
        Value::String(text) => origin(&text).into(),
        Value::Array(all) => all.into_iter().map(without_paths).collect(),
        Value::Object(fields) => {
            let shown = fields.into_iter().filter(|(key, _)| !LEFT_OUT.contains(&key.as_str()));
            shown.map(|(key, value)| (key, without_paths(value))).collect()
        }
        other => other,
    }
}

/// Of a URL, only the scheme and the host: the user, the path and the query can each hold a credential.
fn origin(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else { return text.to_owned() };
    // A password may contain any of the characters that end a host.
    let rest = rest.rsplit_once('@').map_or(rest, |(_, rest)| rest);
    format!("{scheme}://{}", rest.split(['/', '?', '#']).next().unwrap_or_default())
}

/// The words of a command without the values of secrets. If this node cannot read one of the program's own secrets,
/// only the first word is left. `with_others` also searches for the secrets of other programs.
pub(crate) async fn redacted(
    state: &ApiState,
    command: &[String],
    own: &BTreeSet<SecretName>,
    with_others: bool,
) -> Vec<String> {
    let node = state.node.with_all_rights();
    let view = node.view();
    let others = view.secrets.iter().filter(|it| with_others && !own.contains(&it.name)).take(SECRETS_MAX);
    let mut values = Vec::new();
    for secret in view.secrets.iter().filter(|it| own.contains(&it.name)).chain(others) {
        let current = node.seal_for(NewSecret::unchanged(secret.name.clone())).await.ok().and_then(|it| it.current);
        match current.and_then(|(version, sealed)| state.vault.open(secret.name.as_str(), version, &sealed).ok()) {
            Some(value) => values.push((secret.name.as_str(), value)),
            None if own.contains(&secret.name) && command.len() > 1 => {
                return vec![command[0].clone(), "(withheld: may contain a secret)".to_owned()];
            }
            None => {}
        }
    }
    match Values::of(values.iter().map(|(name, value)| (*name, value.expose()))) {
        Some(values) => command.iter().map(|word| values.redact_text(word)).collect(),
        None => command.to_vec(),
    }
}

/// Records that the caller's token was not allowed an operation. `named` is the object in the request's path.
pub(crate) async fn note_refusal(state: &ApiState, operation: &str, named: String, why: &str) {
    let Some(token) = &state.access.token else { return };
    // Otherwise the message starts with the object, between backquotes.
    let subject = Some(named).filter(|named| !named.is_empty()).or_else(|| token.object.get().cloned());
    let subject = subject.unwrap_or_else(|| why.split('`').nth(1).unwrap_or_default().to_owned());
    if let Some(detail) = state.feature::<Refusals>().admit(&token.id, &subject, format!("{operation}: {why}")) {
        state.note(REFUSED, subject, detail).await;
    }
}

/// Records a request with an invalid token, once a minute, because anyone can send one.
pub(crate) async fn note_invalid_token(state: &ApiState, from: IpAddr, operation: &str, why: &str) {
    if state.feature::<Refusals>().admit("", "", String::new()).is_some() {
        let state = state.acting_for(Access { who: "unknown".to_owned(), from: Some(from), token: None });
        state.note(REFUSED, "token".to_owned(), format!("{operation}: {why}")).await;
    }
}

/// The recent refusals of each token.
#[derive(Default)]
struct Refusals(Mutex<BTreeMap<String, (Instant, BTreeSet<String>)>>);

impl Refusals {
    /// The detail of a refusal's entry. `None` for a repetition, and above the limit, of which one entry tells.
    fn admit(&self, token: &str, subject: &str, detail: String) -> Option<String> {
        let mut tokens = self.0.lock();
        tokens.retain(|_, (since, _)| since.elapsed() < WINDOW);
        let (_, seen) = tokens.entry(token.to_owned()).or_insert_with(|| (Instant::now(), BTreeSet::new()));
        if seen.len() >= REFUSALS_MAX
            || !seen.insert(blake3::hash(format!("{subject}\n{detail}").as_bytes()).to_string())
        {
            return None;
        }
        let is_last = seen.len() == REFUSALS_MAX;
        Some(if is_last { format!("(further refusals within this minute are left out) {detail}") } else { detail })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_description_has_the_hosts_of_urls_and_no_secret() {
        let (body, text) =
            (RecordedBody::default(), r#"{"a": ["smtp://u:p/w@mail.test:25/x"], "b": null, "value": "v"}"#);
        body.0.set(text.into()).unwrap();
        let expected = r#"path=a b a=["smtp://mail.test:25"] value=(given)"#;
        assert_eq!(described(Some("path=a%20b&force=false"), Some(&body)), expected);
    }

    #[test]
    fn the_refusals_of_one_token_are_limited() {
        let refusals = Refusals::default();
        let admitted = |token, name: usize| refusals.admit(token, &name.to_string(), String::new()).is_some();
        assert!(admitted("a", 0) && !admitted("a", 0));
        assert_eq!((1..100).filter(|name| admitted("a", *name)).count(), REFUSALS_MAX - 1);
        assert!(admitted("b", 0));
    }
}
