//! The jobs of `narun run`. Wiring.

use axum::extract::Path;
use axum::http::HeaderMap;

use narun_client::wire::jobs::NewServiceJob;
use narun_core::refusal::Refusal;
use narun_crdt::revision::OneOff;
use narun_engine::input::NewOneOff;
use narun_ledger::job::{NewJob, request_id};
use narun_spec::OneOffOptions;

use super::{Accepted, submitted};
use crate::names::{parse_name, service_name};
use crate::server::error::{ApiError, Body};
use crate::server::idempotency::key_of;
use crate::state::{ApiState, State};

/// `POST /v1/services/{name}/jobs`
pub(crate) async fn submit(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    headers: HeaderMap,
    Body(asked): Body<NewServiceJob>,
) -> Result<Accepted, ApiError> {
    let NewServiceJob { command, env, terminal, input, node, timeout_seconds } = asked;
    let terminal = terminal.as_deref().map(str::parse).transpose().map_err(Refusal::invalid)?;
    let new = NewOneOff {
        service: service_name(&name)?,
        what: OneOff { command, takes_input: input },
        options: OneOffOptions { env: env.into_iter().collect(), terminal, timeout_seconds },
        node: node.as_deref().map(parse_name).transpose()?,
    };
    let job = state.node.prepare_one_off(new).await?;
    let request = key_of(&headers)?.map_or(job.request, |key| request_id(&key));
    submitted(&state, NewJob { request, owner: state.access.holder(), ..job }).await
}
