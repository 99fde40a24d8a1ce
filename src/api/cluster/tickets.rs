//! The tickets that this node issued. Wiring.

use std::time::Duration;

use axum::extract::Path;
use axum::http::StatusCode;
use axum::{Extension, Json};

use narun_client::wire::{MadeTicket, NewTicket, Ticket};
use narun_core::refusal::Refusal;
use narun_crdt::admission::Role;
use narun_sys::clock;

use crate::access::caller::Subject;
use crate::server::error::{ApiError, Body};
use crate::state::{ApiState, State};

/// `GET /v1/tickets`
pub(crate) async fn list(State(state): State<ApiState>) -> Json<Vec<Ticket>> {
    let view = state.node.view();
    // The view is rebuilt only on changes, and expiry is not a change.
    let now = clock::now();
    let tickets = view.tickets.iter().filter(|ticket| ticket.expires > now).map(|ticket| Ticket {
        id: ticket.id.clone(),
        expires: ticket.expires.to_string(),
        uses_left: ticket.uses_left,
        role: ticket.role.word().to_owned(),
    });
    Json(tickets.collect())
}

/// `POST /v1/tickets`
pub(crate) async fn create(
    State(state): State<ApiState>,
    Body(asked): Body<NewTicket>,
) -> Result<(Extension<Subject>, Json<MadeTicket>), ApiError> {
    // The engine validates the ticket's lifetime and number of uses.
    let ttl = Duration::from_secs(asked.ttl_seconds);
    let mut secret = [0; 32];
    getrandom::fill(&mut secret)
        .map_err(|error| Refusal::unavailable(format!("cannot generate random bytes for a ticket: {error}")))?;
    let role = match &asked.role {
        None => Role::MEMBER,
        Some(word) => Role::of_word(word).ok_or_else(|| {
            Refusal::invalid(format!("invalid role `{word}`")).hint("the roles are `member` and `operator-only`")
        })?,
    };
    let ticket = state.node.create_ticket(ttl, asked.uses, role, secret).await?;
    let made = MadeTicket {
        ticket: ticket.to_string(),
        id: ticket.id(),
        expires: ticket.expires.to_string(),
        uses: ticket.uses,
    };
    Ok((Extension(Subject(Some(made.id.clone()))), Json(made)))
}

/// `DELETE /v1/tickets/{id}`
pub(crate) async fn revoke(State(state): State<ApiState>, Path(id): Path<String>) -> Result<StatusCode, ApiError> {
    // Accept the ticket itself too, which users have at hand more often than its ID.
    let ticket = id.parse::<narun_crdt::ticket::Ticket>().map_or(id, |ticket| ticket.id());
    state.node.revoke_ticket(ticket).await?;
    Ok(StatusCode::NO_CONTENT)
}
