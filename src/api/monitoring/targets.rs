//! Prometheus HTTP service discovery. Wiring.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::HeaderMap;
use axum::http::header::HOST;

use narun_client::wire::metrics::Targets;
use narun_engine::view::{InstanceView, View};
use narun_spec::Metrics;

use crate::explain::words::tag_of;
use crate::state::{ApiState, State};

/// `GET /v1/metrics/targets`
pub(crate) async fn list(State(state): State<ApiState>, headers: HeaderMap) -> Json<Vec<Targets>> {
    let view = state.node.view();
    let mut groups = Vec::new();
    // A local client can reach this node at the address it used, even if the node advertises none.
    let own = headers.get(HOST).and_then(|host| host.to_str().ok()).filter(|host| host.contains(':'));
    for node in view.nodes.iter() {
        let here = own.filter(|_| node.is_me).map(str::to_owned);
        let Some(address) = node.http.clone().or(here) else { continue };
        let target = |path: String, labels: Vec<(&str, String)>| {
            let fixed =
                [("__scheme__", "https".to_owned()), ("__metrics_path__", path), ("narun_node", node.name.to_string())];
            let labels: BTreeMap<String, String> =
                fixed.into_iter().chain(labels).map(|(key, value)| (key.to_owned(), value)).collect();
            Targets { targets: vec![address.clone()], labels }
        };
        groups.push(target("/metrics".to_owned(), Vec::new()));
        for (instance, _) in view
            .instances
            .iter()
            .filter(|one| one.node_key == node.key && one.ready)
            .filter_map(|one| Some((one, metrics_of(&view, one)?)))
        {
            let name = format!("{}-{}", instance.service, instance.index);
            let labels = vec![("narun_service", instance.service.to_string()), ("narun_instance", name.clone())];
            groups.push(target(format!("/v1/instances/{name}/metrics"), labels));
        }
    }
    Json(groups)
}

/// `GET /discovery`: this node's instances, with the labels of the NATS-based narun
pub(crate) async fn discovery(State(state): State<ApiState>, headers: HeaderMap) -> Json<Vec<Targets>> {
    let view = state.node.view();
    let Some(node) = view.nodes.iter().find(|node| node.is_me) else { return Json(Vec::new()) };
    let used = headers.get(HOST).and_then(|host| host.to_str().ok()).filter(|host| host.contains(':'));
    let address = used.map(str::to_owned).or_else(|| node.http.clone());
    let target = |instance: &InstanceView| {
        metrics_of(&view, instance)?;
        let name = format!("{}-{}", instance.service, instance.index);
        let labels = [
            ("__scheme__", "https".to_owned()),
            ("__metrics_path__", format!("/v1/instances/{name}/metrics")),
            ("job", "narun-workload".to_owned()),
            ("narun_app", instance.service.to_string()),
            ("narun_instance_id", name),
            ("narun_node_id", node.name.to_string()),
            ("narun_tag", tag_of(view.service(instance.service.as_str())?, instance).unwrap_or_default()),
        ];
        Some(Targets {
            targets: vec![address.clone()?],
            labels: labels.map(|(key, value)| (key.to_owned(), value)).into(),
        })
    };
    Json(view.instances.iter().filter(|one| one.node_key == node.key && one.ready).filter_map(target).collect())
}

/// The metrics endpoint of an instance, if it has one.
fn metrics_of<'a>(view: &'a View, instance: &InstanceView) -> Option<&'a Metrics> {
    view.service(instance.service.as_str())?.current.spec.metrics.as_ref()
}
