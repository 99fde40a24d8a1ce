//! Tokens for remote access to the API. Wiring.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};

use narun_client::wire::access::{MadeToken, NewToken, Token};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_crdt::access::{Bearer, Right};
use narun_engine::effect::Response;
use narun_engine::input::{self, Request};
use narun_node::clock::SystemClock;
use narun_node::shells::Clock;

use super::Subject;
use crate::ApiState;
use crate::server::error::{ApiError, Body, invalid};
use crate::services::unexpected;

/// `GET /v1/tokens`
pub(crate) async fn list(State(state): State<ApiState>) -> Json<Vec<Token>> {
    let (view, now) = (state.node.view(), SystemClock.now().wall);
    let tokens = view.tokens.iter().map(|view| Token {
        id: view.id.clone(),
        holder: view.token.holder.clone(),
        role: view.token.right.word().to_owned(),
        run_as: view.token.run_as.iter().cloned().collect(),
        created: view.token.created.to_string(),
        expires: view.token.expires.to_string(),
        valid: view.token.expires > now,
    });
    Json(tokens.collect())
}

/// `POST /v1/tokens`
pub(crate) async fn create(
    State(state): State<ApiState>,
    Body(asked): Body<NewToken>,
) -> Result<(Extension<Subject>, Json<MadeToken>), ApiError> {
    let right = Right::of_word(&asked.role).ok_or_else(|| {
        let words: Vec<String> = Right::ALL.iter().map(|right| format!("`{}`", right.word())).collect();
        invalid(format!("invalid role `{}`", asked.role)).hint(format!("the roles are {}", words.join(", ")))
    })?;
    let mut secret = [0; 32];
    getrandom::fill(&mut secret).map_err(|error| {
        Refusal::new(RefusalCode::Unavailable, format!("cannot generate random bytes for a token: {error}"))
    })?;
    let bearer = Bearer { cluster: state.node.view().me.cluster, secret };
    let new = input::NewToken {
        holder: asked.holder.clone(),
        right,
        run_as: asked.run_as.into_iter().collect(),
        ttl: Duration::from_secs(asked.ttl_seconds),
        secret,
    };
    match state.node.request(Request::CreateToken(Box::new(new))).await? {
        Response::TokenMade { expires } => {
            let made = MadeToken { token: bearer.to_string(), id: bearer.id(), expires: expires.to_string() };
            Ok((Extension(Subject(Some(format!("{} for {}", made.id, asked.holder)))), Json(made)))
        }
        other => Err(unexpected(&other).into()),
    }
}

/// `DELETE /v1/tokens/{id}`
pub(crate) async fn revoke(State(state): State<ApiState>, Path(id): Path<String>) -> Result<StatusCode, ApiError> {
    // Accept the token itself too, which users have at hand more often than its ID.
    let id = id.parse::<Bearer>().map_or(id, |bearer| bearer.id());
    match state.node.request(Request::RevokeToken { id }).await? {
        Response::Revoked => Ok(StatusCode::NO_CONTENT),
        other => Err(unexpected(&other).into()),
    }
}
