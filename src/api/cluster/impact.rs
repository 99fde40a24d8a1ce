//! The route that describes what an operation would move, stop or lose. Wiring; the engine has the rules.

use axum::Json;

use narun_client::wire::impact::{Consequence, Impact, ImpactWanted};
use narun_client::wire::states::Operation as Wanted;
use narun_core::ids::{FileName, SecretName};
use narun_core::refusal::Refusal;
use narun_crdt::access::Named;
use narun_crdt::doc_kind::DocKind;
use narun_engine::impact::{self, Operation};

use crate::names::{member, parse_name, service_name};
use crate::server::error::{ApiError, Params};
use crate::state::{ApiState, State};
use crate::volumes::which;

/// `GET /v1/impact`
pub(crate) async fn show(
    State(state): State<ApiState>,
    Params(wanted): Params<ImpactWanted>,
) -> Result<Json<Impact>, ApiError> {
    let ImpactWanted { operation, name, index, volume, node, unused, now } = wanted;
    let operation = match operation {
        Wanted::Drain => Operation::Drain(member(&state, &name)?),
        Wanted::Leave if !now => Operation::Leave(member(&state, &name)?),
        Wanted::Leave | Wanted::Remove => Operation::Remove(member(&state, &name)?),
        Wanted::DeleteService => Operation::Delete(DocKind::Service(service_name(&name)?)),
        Wanted::DeleteApp => Operation::Delete(DocKind::App(parse_name(&name)?)),
        Wanted::DeleteWorkflow => Operation::Delete(DocKind::Workflow(parse_name(&name)?)),
        Wanted::DeleteSecret => Operation::Delete(DocKind::Secret(SecretName::new(&name).map_err(Refusal::invalid)?)),
        Wanted::DeleteFile => Operation::Delete(DocKind::File(FileName::new(&name).map_err(Refusal::invalid)?)),
        Wanted::DeleteVolumes => Operation::DeleteVolumes { which: which(&name, index, (volume, node), unused)?, now },
        Wanted::Other(word) => return Err(Refusal::invalid(format!("unknown operation `{word}`")).into()),
    };
    let all = state.node.impact(operation).await?;
    let visible = all.into_iter().filter(|one| match one.kind {
        // The subject of a volume starts with its instance.
        impact::Kind::Volume => state.access.covers(Named::Service, &name),
        _ => state.access.covers(Named::of(one.kind.word()), &one.subject),
    });
    Ok(Json(Impact { consequences: visible.map(consequence_of).collect() }))
}

fn consequence_of(
    impact::Consequence { fate, kind, subject, message, needs_force }: impact::Consequence,
) -> Consequence {
    Consequence { fate: fate.word().into(), kind: kind.word().into(), subject, message, needs_force }
}
