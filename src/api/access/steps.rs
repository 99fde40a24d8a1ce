//! Authenticates the `deploy` and `terraform` steps of workflows, which have a socket of their own. Wiring.

use std::sync::Arc;

use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;

use narun_core::ids::BlobHash;
use narun_core::refusal::Refusal;

use super::credentials::basic_password;
use crate::access::caller::{Access, Held};
use crate::access::gate::Gate;
use crate::access::rule::Rule;

impl Gate {
    pub(super) async fn authenticate_step(&self, headers: &HeaderMap, rule: &Rule) -> Result<Access, Refusal> {
        let header = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let secret = header.strip_prefix("Bearer ").map(str::to_owned).or_else(|| basic_password(header));
        let hash = BlobHash::of(secret.unwrap_or_default().as_bytes());
        let (id, who, token) = self.state.node.identify_step(hash).await?;
        // Routes without an action could turn the step's token into a session that outlives it.
        let is_unknown = *rule == Rule::UNKNOWN;
        if rule.actions.is_none_or(<[_]>::is_empty) && rule.name != "version" && !is_unknown {
            return Err(Refusal::not_allowed("a `deploy` step may not make this request"));
        }
        let grant = Arc::new(self.state.node.view().apps.widened(&token.grant()));
        // The step's connections close when it exits.
        let held = Held { object: Default::default(), id, grant, token, ended: self.revocations.until_stop() };
        Ok(Access { who, from: None, token: Some(Arc::new(held)) })
    }
}
