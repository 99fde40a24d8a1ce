//! Token rules, and the exchange of a CI job's OIDC token for an API token. Wiring around
//! [`narun_engine::access::oidc`].
//!
//! The node that receives an OIDC token verifies it and creates an ordinary token, so no other node needs to reach the
//! issuer.

use std::time::Duration;

use axum::extract::Path;
use axum::http::StatusCode;
use axum::{Extension, Json};

use narun_client::endpoints::EXCHANGE_TOKEN;
use narun_client::wire::access::{self as wire, MadeToken, TokenExchange, TokenRuleStored};
use narun_core::ids::ServiceName;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::time::Wall;
use narun_crdt::access::TokenRule;
use narun_engine::access::oidc::{self, Claims};
use narun_sys::clock;

use super::jwt::Jwt;
use super::tokens::{grant_of, issue, limits_of};
use crate::access::caller::{Access, Detail, Subject};
use crate::access::issuers::Issuers;
use crate::names::service_name;
use crate::server::error::{ApiError, Body};
use crate::state::{ApiState, State};

/// The claims that identify a job of GitHub Actions or GitLab, for the audit log.
const NOTED_CLAIMS: [&str; 7] = ["sub", "actor", "user_login", "run_id", "job_id", "sha", "jti"];

/// `GET /v1/token-rules`
pub(crate) async fn list(State(state): State<ApiState>) -> Json<Vec<wire::Limited<wire::TokenRule>>> {
    let base = |name: &ServiceName, rule: &TokenRule| wire::TokenRule {
        name: name.to_string(),
        issuer: rule.issuer.clone(),
        audience: Some(rule.audience.clone()),
        claims: rule.claims.clone(),
        role: rule.grant.right.word().to_owned(),
        run_as: rule.grant.run_as.iter().cloned().collect(),
        scope: rule.grant.scope.iter().cloned().collect(),
        allow: rule.grant.allow.iter().cloned().collect(),
        ttl_seconds: rule.ttl_seconds,
    };
    let shown = |(name, rule): (&ServiceName, &TokenRule)| wire::Limited {
        base: base(name, rule),
        hosts: rule.grant.limits.hosts.iter().cloned().collect(),
        max_memory_mb: rule.grant.limits.memory_mb,
    };
    Json(state.node.view().token_rules.iter().map(shown).collect())
}

/// `POST /v1/token-rules`
pub(crate) async fn put(
    State(state): State<ApiState>,
    Body(asked): Body<wire::Limited<wire::TokenRule>>,
) -> Result<(Extension<Subject>, Extension<Detail>, Json<TokenRuleStored>), ApiError> {
    let detail = Detail(serde_json::to_string(&asked).unwrap_or_default());
    let wire::TokenRule { name, issuer, audience, claims, role, run_as, scope, allow, ttl_seconds } = asked.base;
    let limits = limits_of(&asked.hosts, asked.max_memory_mb);
    let audience = audience.unwrap_or_else(|| wire::audience_of(&state.node.view().me.cluster));
    let (grant, created) = (grant_of(&role, run_as, scope, allow, limits)?, Wall(0));
    super::tokens::check_users(&grant).await?;
    let rule = TokenRule { issuer, audience: audience.clone(), claims, grant, ttl_seconds, created };
    let changed = state.node.put_token_rule(service_name(&name)?, rule).await?;
    let subject = Subject(changed.then(|| name.clone()));
    Ok((Extension(subject), Extension(detail), Json(TokenRuleStored { name, audience, changed })))
}

/// `DELETE /v1/token-rules/{name}`
pub(crate) async fn delete(State(state): State<ApiState>, Path(name): Path<String>) -> Result<StatusCode, ApiError> {
    state.node.delete_token_rule(service_name(&name)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /v1/token-exchange`: requires only an OIDC token that a rule accepts
pub(crate) async fn exchange(
    State(state): State<ApiState>,
    Body(asked): Body<TokenExchange>,
) -> Result<Json<MadeToken>, ApiError> {
    let token = Jwt::parse(asked.id_token.expose()).ok_or_else(|| refused("the OIDC token is not a JSON Web Token"))?;
    let view = state.node.view();
    // The node contacts only issuers that a rule names.
    let rules = view.token_rules.iter().filter(|(_, rule)| oidc::is_from(&rule.issuer, &token.claims));
    let rules: Vec<_> = rules.filter(|(name, _)| asked.rule.as_ref().is_none_or(|it| it == name.as_str())).collect();
    let Some((_, TokenRule { issuer, .. })) = rules.first() else {
        let named = asked.rule.map(|name| format!(" named `{name}`")).unwrap_or_default();
        let text = format!("there is no token rule{named} for the issuer `{}`", claim(&token.claims, "iss"));
        return Err(refused(text).hint("`narun token rule list` shows the rules").into());
    };
    let is_signed =
        state.feature::<Issuers>().has_signed(issuer, &token).await.map_err(|error| {
            Refusal::unavailable(format!("cannot fetch the keys of the issuer `{issuer}`: {error}"))
        })?;
    if !is_signed {
        return Err(refused(format!("the OIDC token is not signed by a key of `{issuer}`")).into());
    }
    oidc::check_time(&token.claims, clock::now()).map_err(refused)?;
    let (name, rule) = select(&rules, &token.claims)?;
    let (ttl, by) = (Duration::from_secs(rule.ttl_seconds), Some((name.clone(), rule.created)));
    let made = issue(&state, name.to_string(), rule.grant.clone(), by, ttl).await?;
    let noted = NOTED_CLAIMS.iter().filter(|name| token.claims.contains_key(**name));
    let noted: Vec<String> = noted.map(|name| format!("{name}={}", claim(&token.claims, name))).collect();
    let access = Access { who: name.to_string(), ..state.access.clone() };
    ApiState { access, ..state }.note(EXCHANGE_TOKEN.name, format!("{} for {name}", made.id), noted.join(" ")).await;
    Ok(Json(made))
}

/// The only rule that accepts the claims. A refusal shows what the token has, but not what the rules require.
fn select<'a>(
    rules: &[(&'a ServiceName, &'a TokenRule)],
    claims: &Claims,
) -> Result<(&'a ServiceName, &'a TokenRule), Refusal> {
    match rules.iter().filter(|(_, rule)| oidc::unmet(rule, claims).is_none()).collect::<Vec<_>>()[..] {
        [only] => Ok(*only),
        [(one, _), (other, _), ..] => {
            let text = format!("both the rules `{one}` and `{other}` accept the OIDC token");
            Err(Refusal::conflict(text).hint("select one with `--rule`"))
        }
        [] => {
            let unmet: std::collections::BTreeSet<_> =
                rules.iter().filter_map(|(_, rule)| oidc::unmet(rule, claims)).collect();
            let found: Vec<String> =
                unmet.iter().map(|name| format!("`{name}` is `{}`", claim(claims, name))).collect();
            let text = format!("no token rule accepts the OIDC token, whose claim {}", found.join(" and "));
            Err(refused(text).hint("`narun token rule list` shows what the rules require"))
        }
    }
}

fn claim(claims: &Claims, name: &str) -> String {
    oidc::values(claims, name).join(",").escape_debug().to_string()
}

fn refused(why: impl std::fmt::Display) -> Refusal {
    Refusal::new(RefusalCode::NoToken, why)
}
