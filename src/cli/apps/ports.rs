//! What `narun up` says about running images: where each port is published, what blocks it, and which uploads were not
//! applied. Wiring.
//!
//! A token may lack the right to read any of it, which does not change the outcome.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use narun_client::Client;
use narun_client::wire::Node;
use narun_client::wire::apps::AppRevised;
use narun_core::confinement::Protocol;
use narun_spec::{Placement, Port, ServiceSpec};

use super::report::{READ_WITHIN, specs};
use crate::console::escape::one_line;
use crate::console::output::note;

/// Prints the published ports of an app and the problems of their hosts. Returns the ports for JSON.
pub(super) async fn show(client: &Client, revised: &AppRevised) -> Vec<Value> {
    let images: Vec<ServiceSpec> = specs(revised).filter(|it| it.wants_own_network() || has_uploads(it)).collect();
    if images.is_empty() {
        return Vec::new();
    }
    let client = client.clone().within(READ_WITHIN);
    let (nodes, mut hosts, mut rows) = (client.nodes().await.unwrap_or_default(), BTreeSet::new(), Vec::new());
    for spec in &images {
        let instances = client.service(spec.name.as_str()).await.map(|it| it.instances).unwrap_or_default();
        let can_move = matches!(spec.placement, Placement::Cluster { .. }) && !spec.is_bound_by_volumes();
        let remark = if can_move && nodes.len() > 1 { "; it can move unless `nodes` names its node" } else { "" };
        for instance in instances.iter().filter(|instance| instance.current) {
            for missing in instance.enforced.missing.iter().filter(|_| has_uploads(spec)) {
                note(one_line(&format!("warning: `{}`: not applied: {missing}", instance.instance)));
            }
            if !spec.wants_own_network() {
                continue;
            }
            for (port, number) in spec.ports.iter().filter_map(|port| Some((port, *instance.ports.get(&port.name)?))) {
                let (name, node, target) = (&instance.instance, &instance.node, port.target.unwrap_or(number));
                let protocol = if port.protocol == Protocol::Udp { "udp" } else { "tcp" };
                let address = format!("{}:{number}", host_of(port, node, &nodes));
                note(one_line(&format!("{name}: port {target}/{protocol} is at {address} on `{node}`{remark}")));
                rows.push(json!({
                    "instance": name, "node": node, "address": address, "target": target, "protocol": protocol,
                }));
            }
            hosts.insert(instance.node.clone());
        }
    }
    let problems = client.status().await.map(|status| status.problems).unwrap_or_default();
    for problem in problems.iter().filter(|it| it.code == "host" && hosts.contains(&it.subject)) {
        note(one_line(&format!("warning: node `{}`: {}", problem.subject, problem.message)));
        note(one_line(&format!("hint: {}", problem.hint)));
    }
    rows
}

fn has_uploads(spec: &ServiceSpec) -> bool {
    spec.volumes.iter().any(|volume| spec.is_filled(&volume.path))
}

/// The address of a port, or else the first IPv4 address or name that its node advertises.
fn host_of(port: &Port, node: &str, nodes: &[Node]) -> String {
    let advertised =
        nodes.iter().filter(|it| it.name == node).flat_map(|it| it.set_addresses.iter().chain(&it.addresses));
    let mut hosts = advertised.filter_map(|address| Some(address.rsplit_once(':')?.0)).filter(|it| !it.contains(':'));
    let own = port.address.filter(|address| !address.is_unspecified());
    own.map_or_else(|| hosts.next().unwrap_or(node).to_owned(), |address| address.to_string())
}
