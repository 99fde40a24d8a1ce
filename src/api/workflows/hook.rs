//! The route of webhooks. Wiring; [`narun_spec::workflow::triggers`] has the rules.
//!
//! A forge gets a success for every delivery that is in order, even if no run starts, because GitLab disables a webhook
//! after a few errors.

use std::time::Duration;

use axum::extract::{Path, Request};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};

use narun_client::wire::workflows::WebhookIgnored;
use narun_core::refusal::Refusal;
use narun_engine::input::{Cause, StartWorkflow};
use narun_ledger::workflow_run::commit::RunCommit;
use narun_spec::workflow::triggers::NoRun;
use narun_spec::workflow::triggers::delivery::{self, Delivery};

use super::runs::{started, starter};
use crate::access::caller::{Detail, Subject};
use crate::access::deliveries::{self, Deliveries, header};
use crate::access::signature::{Signature, delivery_key};
use crate::server::error::ApiError;
use crate::state::{ApiState, State};
use crate::workflows::lookup::find_workflow;

/// How long a delivery waits for the ledger's upgrade. Gitea gives up after five seconds, and does not try again.
const UPGRADED_WITHIN: Duration = Duration::from_secs(4);

/// `POST /v1/workflows/{name}/hook`: starts a run, with inputs taken from the request
pub(crate) async fn hook(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let (mut parts, body) = request.into_parts();
    let shared = state.feature::<Deliveries>();
    let Some((body, _space)) = shared.receive(body).await? else {
        return Ok((StatusCode::PAYLOAD_TOO_LARGE, ApiError(deliveries::too_large())).into_response());
    };
    let known = find_workflow(&state.node.view(), &name)?;
    let Some((outline, webhook)) = known.outline.as_ref().and_then(|it| Some((it, it.triggers.webhook.as_ref()?)))
    else {
        let text = format!("workflow `{name}` does not accept webhooks");
        return Err(Refusal::conflict(text).hint("add `on: {webhook: true}` to its file").into());
    };
    let signature = parts.extensions.remove::<Signature>();
    if webhook.secret.is_some() && signature.is_none() {
        let text = format!("workflow `{name}` accepts only signed deliveries");
        let hint = "give the webhook the value of `on.webhook.secret`, or start a run with `narun workflow run`";
        return Err(Refusal::not_allowed(text).hint(hint).into());
    }
    let is_for_forges = webhook.is_for_forges();
    let follows_0_12 = state.node.view().settings.own.follows_0_12();
    let (len, webhook, inputs, headers) = (body.len(), webhook.clone(), outline.inputs.clone(), parts.headers);
    let read = move || {
        let (header, payload) = (|name: &str| header(&headers, name), delivery::payload(&body));
        let delivery = Delivery::read(&header, &payload).map_err(Refusal::invalid)?;
        let (inputs, key) =
            (webhook.inputs_for(&delivery, &inputs, follows_0_12), delivery_key(&header, signature.as_ref(), &payload));
        let commit = delivery.commit.map(|commit| Box::new(RunCommit::new(commit, webhook.status.is_some())));
        Ok::<_, Refusal>((delivery.forge.is_some(), commit, inputs, key))
    };
    let (is_from_forge, commit, inputs, key) = shared.decode(len, read).await??;
    let paused = || format!("workflow `{name}` is paused");
    let inputs = match inputs {
        _ if known.file.is_paused && is_from_forge => return Ok(ignored(&name, paused())),
        _ if known.file.is_paused => {
            return Err(Refusal::conflict(paused()).hint("`narun workflow resume` resumes it").into());
        }
        Err(NoRun::Incomplete(why)) if !is_from_forge => {
            return Err(Refusal::invalid(why).hint("send that field, or give the input a default").into());
        }
        Err(NoRun::Unwanted(why) | NoRun::Incomplete(why)) => return Ok(ignored(&name, why)),
        Ok(inputs) => Ok(inputs),
    };
    if is_for_forges {
        await_upgrade(&state).await?;
    }
    let detail = commit.as_ref().map(|it| format!("commit {} of {}", it.commit.sha, it.commit.reference));
    let (by, cause) = (starter(&state.access), Cause::Webhook(commit));
    let new = StartWorkflow { name: known.name.clone(), inputs, key, by, cause };
    let (subject, begun) = started(&state, &name, state.node.start_workflow(new).await?).await?;
    Ok((subject, Extension(Detail(detail.unwrap_or_default())), begun).into_response())
}

/// Waits until the ledger can store a run's commit, which it can a moment after the last member was upgraded.
async fn await_upgrade(state: &ApiState) -> Result<(), Refusal> {
    let upgraded = state.node.when(|view| view.is_ledger_upgraded.then_some(()));
    tokio::time::timeout(UPGRADED_WITHIN, upgraded).await.ok().flatten().ok_or_else(|| {
        let text = "the ledger cannot store the run's commit until all members have upgraded it";
        Refusal::unavailable(text).hint("deliver the request again in a moment")
    })
}

/// The response to a delivery that starts no run. The forge shows it among the webhook's recent deliveries.
fn ignored(workflow: &str, why: String) -> Response {
    tracing::debug!(workflow, why, "ignoring a webhook's delivery");
    (StatusCode::ACCEPTED, Extension(Subject(None)), Json(WebhookIgnored { ignored: why })).into_response()
}
