//! Routes, their traffic figures, and maintenance mode. Wiring; the sums are pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use axum::Json;
use axum::extract::Path;

use narun_client::wire::Silent;
use narun_client::wire::routes::{self as wire, RouteFailure, RouteTraffic, RoutesSet, ServiceTraffic};
use narun_core::ids::{NodeName, SecretName};
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_core::traffic::{Failure, FailureCause, LATENCY_BOUNDS_MS, RouteStatistics};
use narun_crdt::traffic::{ApiRoute, DEFAULT_PAGE};
use narun_engine::traffic::view::RouteView;
use narun_engine::view::{InstanceState, View};
use narun_node::usage::requests::Minute;
use narun_spec::traffic::Tls;

use crate::names::service_name;
use crate::server::error::{ApiError, Body};
use crate::services::find;
use crate::state::{ApiState, State};

/// `GET /v1/routes`
pub(crate) async fn list(State(state): State<ApiState>) -> Json<Vec<wire::Route>> {
    let view = state.node.view();
    Json(view.routes.iter().map(|route| route_of(&view, route)).collect())
}

fn route_of(view: &View, route: &RouteView) -> wire::Route {
    let RouteView { host, path, methods, service, port, redirect, files, upstream, tls, state } = route.clone();
    let ready = service.as_ref().filter(|_| port.is_some()).map(|service| {
        let ready = view.instances_of(service).iter().filter(|one| one.ready && one.state == InstanceState::Running);
        u32::try_from(ready.count()).unwrap_or(u32::MAX)
    });
    let (tls, secret) = match tls {
        Tls::Auto => ("auto", None),
        Tls::Off => ("off", None),
        Tls::Secret(name) => ("secret", Some(name.to_string())),
    };
    let (service, tls, state) = (service.map(|name| name.to_string()), tls.to_owned(), state.word().to_owned());
    wire::Route { host, path, methods, service, port, redirect, files, upstream, tls, secret, state, ready }
}

/// `POST /v1/routes/api`
pub(crate) async fn set_api_route(
    State(state): State<ApiState>,
    Body(wire::ApiRoute { host, plain, secret }): Body<wire::ApiRoute>,
) -> Result<Json<RoutesSet>, ApiError> {
    let secret = secret.as_deref().map(SecretName::new).transpose().map_err(Refusal::invalid)?;
    Ok(Json(RoutesSet { changed: state.node.set_api_route(Some(ApiRoute { host, is_plain: plain, secret })).await? }))
}

/// `DELETE /v1/routes/api`
pub(crate) async fn delete_api_route(State(state): State<ApiState>) -> Result<Json<RoutesSet>, ApiError> {
    Ok(Json(RoutesSet { changed: state.node.set_api_route(None).await? }))
}

/// `POST /v1/services/{name}/maintenance`
pub(crate) async fn set_maintenance(
    State(state): State<ApiState>,
    Path(name): Path<String>,
    Body(wire::Maintenance { on, page }): Body<wire::Maintenance>,
) -> Result<Json<RoutesSet>, ApiError> {
    if page.is_some() && !on {
        return Err(Refusal::invalid("a page is shown only while maintenance mode is on").into());
    }
    let page = on.then(|| page.unwrap_or_else(|| DEFAULT_PAGE.to_owned()));
    Ok(Json(RoutesSet { changed: state.node.set_maintenance(service_name(&name)?, page).await? }))
}

/// `GET /v1/services/{name}/traffic`
pub(crate) async fn show(
    State(state): State<ApiState>,
    Path(name): Path<String>,
) -> Result<Json<ServiceTraffic>, ApiError> {
    let service = find(&state.node.view(), &name)?.name.clone();
    let found = state.usage.requests(&service).await;
    let silent = |(node, reason): (NodeName, String)| Silent { node: node.to_string(), reason };
    let routes = totals(found.routes).into_iter().map(Totals::into_wire).collect();
    let minute = |Minute { minute, requests, errors, latency_sum_us }| wire::TrafficMinute {
        timestamp: Wall(minute.saturating_mul(60_000)).to_string(),
        requests,
        server_errors: errors,
        latency_mean_ms: f64::from(u32::try_from(latency_sum_us / requests.max(1)).unwrap_or(u32::MAX)) / 1_000.0,
    };
    let past = found.past.into_iter().map(minute).collect();
    Ok(Json(ServiceTraffic { routes, silent: found.silent.into_iter().map(silent).collect(), past }))
}

/// The statistics of one host and path, summed over the ingress nodes.
#[derive(Default)]
pub(crate) struct Totals {
    /// Its `failures` are empty.
    pub(crate) sums: RouteStatistics,
    /// The newest failure of each cause, with its node and the count of all nodes. Newest first.
    pub(crate) failures: Vec<(NodeName, Failure)>,
}

/// Sums the statistics of one service by host and path.
pub(crate) fn totals(all: Vec<(NodeName, RouteStatistics)>) -> Vec<Totals> {
    let mut routes: BTreeMap<(String, String), Totals> = BTreeMap::new();
    for (node, RouteStatistics { service, host, path, responses, latencies, latency_sum_us, failures }) in all {
        let Totals { sums, failures: newest } = routes.entry((host.clone(), path.clone())).or_default();
        (sums.service, sums.host, sums.path) = (service, host, path);
        let counters = sums.responses.iter_mut().chain(&mut sums.latencies).chain([&mut sums.latency_sum_us]);
        for (sum, count) in counters.zip(responses.into_iter().chain(latencies).chain([latency_sum_us])) {
            *sum = sum.saturating_add(count);
        }
        newest.extend(failures.into_iter().map(|failure| (node.clone(), failure)));
    }
    for Totals { failures, .. } in routes.values_mut() {
        failures.sort_by_key(|(_, failure)| (failure.cause, Reverse(failure.at_ms)));
        failures.dedup_by(|(_, older), (_, newest)| {
            let is_same = older.cause == newest.cause;
            newest.count = newest.count.saturating_add(if is_same { older.count } else { 0 });
            is_same
        });
        failures.sort_by_key(|(_, failure)| Reverse(failure.at_ms));
    }
    routes.into_values().collect()
}

impl Totals {
    fn into_wire(self) -> RouteTraffic {
        let RouteStatistics { host, path, responses, latencies, latency_sum_us, .. } = self.sums;
        let total = |counts: &[u64]| counts.iter().fold(0, |sum: u64, count| sum.saturating_add(*count));
        let timed = total(&latencies);
        let covers = |bucket: &usize| timed > 0 && total(&latencies[bucket + 1..]) <= timed / 100;
        let mean_us = latency_sum_us.checked_div(timed).map(|mean| u32::try_from(mean).unwrap_or(u32::MAX));
        let failure = |(node, Failure { cause, count, at_ms, instance, detail }): (NodeName, Failure)| RouteFailure {
            cause: cause_word(cause).to_owned(),
            count,
            at: Wall(at_ms).to_string(),
            node: node.to_string(),
            instance: instance.map(|instance| instance.to_string()),
            detail,
        };
        RouteTraffic {
            host,
            path,
            requests: total(&responses),
            client_errors: responses[3],
            server_errors: responses[4],
            latency_mean_ms: mean_us.map(|mean| f64::from(mean) / 1_000.0),
            latency_p99_ms: (0..LATENCY_BOUNDS_MS.len()).find(covers).map(|bucket| LATENCY_BOUNDS_MS[bucket]),
            failures: self.failures.into_iter().map(failure).collect(),
        }
    }
}

/// The word in JSON and metrics.
pub(crate) fn cause_word(cause: FailureCause) -> &'static str {
    match cause {
        FailureCause::NoInstance => "no-instance",
        FailureCause::Refused => "refused",
        FailureCause::Unreachable => "unreachable",
        FailureCause::BadResponse => "bad-response",
        FailureCause::Timeout => "timeout",
        FailureCause::Maintenance => "maintenance",
        FailureCause::Overloaded => "overloaded",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_figures_of_all_nodes_are_summed_and_the_newest_failure_is_kept() {
        let of = |node: &str, slow: u64, at_ms| {
            let failure =
                Failure { cause: FailureCause::Refused, count: 2, at_ms, instance: None, detail: node.into() };
            let mut one = RouteStatistics { failures: vec![failure], latency_sum_us: 150_000, ..Default::default() };
            (one.responses[1], one.responses[4], one.latencies[1], one.latencies[6]) = (98, 2, 100 - slow, slow);
            (NodeName::new(node).unwrap(), one)
        };
        let sum = |slow| totals(vec![of("n1", 0, 1), of("n2", slow, 2)]).remove(0).into_wire();
        let route = sum(2);
        assert_eq!((route.requests, route.server_errors, route.latency_mean_ms), (200, 4, Some(1.5)));
        assert_eq!((route.latency_p99_ms, sum(3).latency_p99_ms), (Some(2), Some(100)));
        let failures: Vec<_> = route.failures.iter().map(|one| (one.count, one.node.as_str())).collect();
        assert_eq!(failures, [(4, "n2")]);
    }
}
