//! Moves instances to the nodes that placement would choose now. Wiring.

use std::collections::BTreeSet;

use axum::{Extension, Json};

use narun_client::wire::rebalance::{Move, Rebalance, Rebalanced};
use narun_engine::services::rebalance as engine;

use crate::access::caller::Subject;
use crate::explain::wait;
use crate::names::service_name;
use crate::server::error::{ApiError, Body};
use crate::state::{ApiState, State};

/// `POST /v1/rebalance`
pub(crate) async fn rebalance(
    State(state): State<ApiState>,
    Body(Rebalance { services: named, dry_run }): Body<Rebalance>,
) -> Result<(Extension<Subject>, Json<Vec<Rebalanced>>), ApiError> {
    let services: BTreeSet<_> = match named.is_empty() {
        true => state.node.view().services.iter().map(|service| service.name.clone()).collect(),
        false => named.iter().map(|name| service_name(name)).collect::<Result<_, _>>()?,
    };
    let mut results = state.node.rebalance(services, dry_run).await?;
    results.retain(|result| !named.is_empty() || !result.moves.is_empty());
    let changed: Vec<&str> = results.iter().filter(|it| it.revision.is_some()).map(|it| it.service.as_str()).collect();
    let subject = Subject((!changed.is_empty()).then(|| changed.join(" ")));
    let view = state.node.view();
    let shown = |engine::Rebalanced { service, revision, moves, bound }| {
        let moved = |engine::Move { index, from, to }| Move { instance: format!("{service}-{index}"), from, to };
        Rebalanced {
            service: service.to_string(),
            revision,
            id: revision.and_then(|number| wait::id_of(&view, &service, number, true)),
            moves: moves.into_iter().map(moved).collect(),
            bound: bound.map(str::to_owned),
        }
    };
    Ok((Extension(subject), Json(results.into_iter().map(shown).collect())))
}
