//! The endpoints of a service's ready instances. Wiring.

use axum::Json;
use axum::extract::Path;

use narun_client::wire::Endpoint;
use narun_engine::endpoints;

use super::find;
use crate::server::error::ApiError;
use crate::state::{ApiState, State};

/// `GET /v1/services/{name}/endpoints`
pub(crate) async fn list(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<Vec<Endpoint>>, ApiError> {
    let view = state.node.view();
    let service = find(&view, &name)?;
    let mut all = Vec::new();
    for (instance, node) in endpoints::serving(&view, service) {
        all.extend(endpoints::of(service, instance).filter_map(|endpoint| {
            Some(Endpoint {
                name: endpoint.name.to_owned(),
                address: endpoint.binding.hosts(node).next()?.with_port(endpoint.port),
                instance: format!("{}-{}", instance.service, instance.index),
                node: instance.node.to_string(),
                path: endpoint.path.map(str::to_owned),
            })
        }));
    }
    Ok(Json(all))
}
