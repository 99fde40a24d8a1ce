//! Collects what `narun_describe::why` needs, and adds the findings about routes. Wiring.

mod routes;

use axum::Json;
use axum::extract::Path;

use narun_client::wire::Service;
use narun_client::wire::cron::HistoryWanted;
use narun_client::wire::states::ServiceMode;
use narun_core::refusal::Refusal;
use narun_describe::why::{Finding, Known, failure, findings, meant, of_parts, routed_host, unknown};
use narun_sys::clock::now;

use crate::cluster::status;
use crate::names::has_left;
use crate::server::error::{ApiError, Params};
use crate::services::service_of;
use crate::state::{ApiState, State};

/// `GET /v1/why/{thing}`: explains the state of a service, a cron spec, an instance, a node or a host
pub(crate) async fn explain(
    State(state): State<ApiState>,
    Path(thing): Path<String>,
) -> Result<Json<Vec<Finding>>, ApiError> {
    let status = status::now(&state).await;
    let view = state.node.view();
    let services: Vec<Service> = view.services.iter().map(|service| service_of(&view, service)).collect();
    let history =
        match services.iter().any(|service| service.service == thing && service.revision.mode == ServiceMode::Cron) {
            true => {
                let told =
                    crate::cron::history(State(state.clone()), Path(thing.clone()), Params(HistoryWanted::default()))
                        .await;
                Some(told.map(|Json(history)| history).map_err(|ApiError(refusal)| refusal.message))
            }
            false => None,
        };
    let own = findings(
        &thing,
        &Known { status: &status, services: &services, history: history.map(|history| (history, now())) },
    );
    let app = view.apps.all.values().find(|app| app.name.as_str() == thing && own.is_empty());
    let host = routed_host(&thing, view.routes.iter().map(|route| route.host.as_str()));
    let host = host.filter(|_| app.is_none() && own.iter().all(|finding| finding.kind == "problem"));
    let named: Vec<&str> = match (app, host) {
        (Some(app), _) => app.current.revision.parts.iter().map(|part| part.service.as_str()).collect(),
        (None, Some(host)) => routes::services_on(&view, host),
        (None, None) => vec![&thing],
    };
    let of_routes = named.iter().map(|name| routes::findings(&state, &view, name, host));
    let of_routes = futures::future::join_all(of_routes).await;
    let is_group = app.is_some() || host.is_some();
    let own = if is_group { of_parts(named.iter().copied(), &status, &services) } else { own };
    let certified = view.certificates.hosts.iter();
    let certified = certified.filter(|row| row.services.iter().any(|it| named.contains(&it.as_str())));
    let hosts: Vec<&str> = host.map_or_else(|| certified.map(|row| row.host.as_str()).collect(), |host| vec![host]);
    let known = Known { status: &status, services: &services, history: None };
    let of_hosts: Vec<Finding> = hosts.iter().flat_map(|host| known.problems(host, "route")).collect();
    let of_api = host.and_then(|host| routes::of_api(&view, host));
    match [Vec::from_iter(of_api), own, of_hosts, of_routes.concat()].concat() {
        findings if findings.is_empty() => {
            if let Some(refusal) = has_left(&view, &thing) {
                return Err(refusal.into());
            }
            let refusal = Refusal::not_found(unknown(&thing));
            Err(meant(&thing, &status, &services)
                .map(|near| format!("did you mean `{near}`?"))
                .into_iter()
                .fold(refusal, Refusal::hint)
                .into())
        }
        mut findings => {
            if let Some(service) = failure::failing(&thing, &services, &findings) {
                let Json(history) = crate::services::history(State(state), Path(service.to_owned())).await?;
                findings.extend(failure::of_history(&thing, service, &history, &findings));
            }
            Ok(Json(findings))
        }
    }
}
