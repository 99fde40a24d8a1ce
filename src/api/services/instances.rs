//! Operations on a single instance, on any node. Wiring.

use axum::Json;
use axum::extract::Path;
use futures::StreamExt;

use narun_client::wire::{InstanceRestart, InstanceRestarted};
use narun_core::refusal::Refusal;
use narun_engine::view::InstanceView;
use narun_node::logs::parse_instance;
use narun_node::sessions::{Answer, Question, Session};

use crate::server::error::{ApiError, Body};
use crate::state::{ApiState, State};

/// `POST /v1/instances/{instance}/restart`: restarts immediately, skipping any backoff
pub(crate) async fn restart(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Body(asked): Body<InstanceRestart>,
) -> Result<Json<InstanceRestarted>, ApiError> {
    let instance = parse_instance(&name)
        .ok_or_else(|| Refusal::invalid(format!("invalid instance name `{name}`: expected `<service>-<index>`")))?;
    let view = state.node.view();
    let is_meant = |one: &&InstanceView| {
        one.index == instance.index && asked.node.as_ref().is_none_or(|node| one.node.as_str() == node)
    };
    let found: Vec<&InstanceView> = view.instances_of(&instance.service).iter().filter(is_meant).collect();
    let one = match &found[..] {
        [one] => one,
        [] => {
            return Err(Refusal::not_found(format!("there is no instance `{name}`"))
                .hint(format!("`narun service info {}` lists the instances", instance.service))
                .into());
        }
        [one, other, ..] => {
            let text = format!("`{name}` exists on both nodes `{}` and `{}`", one.node, other.node);
            return Err(Refusal::conflict(text).hint("select one with `--node`").into());
        }
    };
    let unanswered =
        |why: &dyn std::fmt::Display| Refusal::unavailable(format!("cannot reach node `{}`: {why}", one.node));
    let question = Question::Restart { instance };
    let session = Session::ask(&*state.sessions, one.node_key, &question).await;
    let mut answers = session.map_err(|why| unanswered(&why))?.answers;
    match answers.next().await {
        Some(Ok(Answer::Refused(message, hint))) => {
            let refusal = Refusal::conflict(message);
            Err(hint.into_iter().fold(refusal, Refusal::hint).into())
        }
        Some(Ok(_)) => Ok(Json(InstanceRestarted { instance: name, node: one.node.to_string() })),
        Some(Err(error)) => Err(unanswered(&error).hint("versions before 0.10 restart whole services only").into()),
        None => Err(unanswered(&"no response").into()),
    }
}
