//! Tokens for remote access to the API. Wiring.

use std::time::Duration;

use axum::extract::Path;
use axum::http::StatusCode;
use axum::{Extension, Json};

use narun_client::wire::access::{Limited, MadeToken, NewToken, Token};
use narun_core::ids::ServiceName;
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_crdt::access::{Bearer, Grant, Limits, Right};
use narun_engine::input::{self};
use narun_sys::clock;

use crate::access::caller::{Detail, Subject};
use crate::server::error::{ApiError, Body};
use crate::state::{ApiState, State};

/// `GET /v1/tokens`
pub(crate) async fn list(State(state): State<ApiState>) -> Json<Vec<Token>> {
    let (view, now) = (state.node.view(), clock::now());
    let tokens = view.tokens.iter().map(|view| Token {
        id: view.id.clone(),
        holder: view.token.holder.clone(),
        role: view.token.right.word().to_owned(),
        run_as: view.token.run_as.iter().cloned().collect(),
        scope: view.token.scope.iter().cloned().collect(),
        allow: view.token.allow.iter().cloned().collect(),
        rule: view.token.rule.as_ref().map(|(name, _)| name.to_string()),
        created: view.token.created.to_string(),
        expires: view.token.expires.to_string(),
        valid: view.token.expires > now,
        hosts: view.token.limits.hosts.iter().cloned().collect(),
        max_memory_mb: view.token.limits.memory_mb,
    });
    Json(tokens.collect())
}

/// `POST /v1/tokens`
pub(crate) async fn create(
    State(state): State<ApiState>,
    Body(asked): Body<Limited<NewToken>>,
) -> Result<(Extension<Subject>, Extension<Detail>, Json<MadeToken>), ApiError> {
    let detail = Detail(serde_json::to_string(&asked).unwrap_or_default());
    let NewToken { holder, role, run_as, scope, allow, ttl_seconds } = asked.base;
    let limits = limits_of(&asked.hosts, asked.max_memory_mb);
    let (grant, ttl) = (grant_of(&role, run_as, scope, allow, limits)?, Duration::from_secs(ttl_seconds));
    check_users(&grant).await?;
    let made = issue(&state, holder.clone(), grant, None, ttl).await?;
    Ok((Extension(Subject(Some(format!("{} for {holder}", made.id)))), Extension(detail), Json(made)))
}

/// Refuses the aliases of privileged users that this host knows. Each host checks for root again when it starts a
/// program.
pub(super) async fn check_users(grant: &Grant) -> Result<(), Refusal> {
    grant.check().map_err(|(message, hint)| Refusal { hint, ..Refusal::invalid(message) })?;
    let users = grant.run_as.clone();
    let found =
        tokio::task::spawn_blocking(move || users.into_iter().find(|user| narun_exec::is_privileged_user(user)));
    let Ok(Some(user)) = found.await else { return Ok(()) };
    let text = format!(
        "`{user}` has the privileges of root or of narun, so an `operate` token cannot run programs as that user"
    );
    Err(Refusal::invalid(text).hint("a token with the role `admin` can do everything"))
}

pub(crate) fn grant_of(
    role: &str,
    run_as: Vec<String>,
    scope: Vec<String>,
    allow: Vec<String>,
    limits: Limits,
) -> Result<Grant, Refusal> {
    let right = Right::of_word(role).ok_or_else(|| {
        let words: Vec<String> = Right::ALL.iter().map(|right| format!("`{}`", right.word())).collect();
        Refusal::invalid(format!("invalid role `{role}`")).hint(format!("the roles are {}", words.join(", ")))
    })?;
    let set = |texts: Vec<String>| texts.iter().map(|text| text.trim().to_owned()).collect();
    let allow = set(allow.iter().map(|action| action.to_ascii_lowercase()).collect());
    Ok(Grant { run_as: set(run_as), scope: set(scope), allow, limits, ..Grant::of(right) })
}

pub(crate) fn limits_of(hosts: &[String], memory_mb: Option<u64>) -> Limits {
    Limits { hosts: hosts.iter().map(|it| it.trim().trim_end_matches('.').to_ascii_lowercase()).collect(), memory_mb }
}

/// Creates a token. `rule` is the rule that issues it, if any.
pub(super) async fn issue(
    state: &ApiState,
    holder: String,
    grant: Grant,
    rule: Option<(ServiceName, Wall)>,
    ttl: Duration,
) -> Result<MadeToken, Refusal> {
    let mut secret = [0; 32];
    getrandom::fill(&mut secret)
        .map_err(|error| Refusal::unavailable(format!("cannot generate random bytes for a token: {error}")))?;
    let bearer = Bearer { cluster: state.node.view().me.cluster, secret };
    let new = input::NewToken { holder, grant, rule, ttl, secret };
    let expires = state.node.create_token(new).await?;
    Ok(MadeToken { token: bearer.to_string(), id: bearer.id(), expires: expires.to_string() })
}

/// `DELETE /v1/tokens/{id}`
pub(crate) async fn revoke(
    State(state): State<ApiState>,
    Path(id): Path<String>,
) -> Result<(StatusCode, Extension<Subject>), ApiError> {
    // Accept the token itself too, which users have at hand more often than its ID.
    let id = id.parse::<Bearer>().map_or(id, |bearer| bearer.id());
    state.node.revoke_token(id.clone()).await?;
    Ok((StatusCode::NO_CONTENT, Extension(Subject(Some(id)))))
}
