//! User settings of nodes: labels, additional addresses and drains. Pure.
//!
//! Handles the requests and applies the `node/<key>` documents, which determine the labels that this node reports and
//! the progress of each drain. Placement reads labels from a node's own report, but drains from here, so that a drain
//! also applies to a node that is down.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{NodeKey, NodeName, ServiceName};
use narun_core::refusal::Refusal;
use narun_crdt::admission::Admission;
use narun_crdt::catalog::DocKey;
use narun_crdt::document::Content;
use narun_crdt::node_settings::{Drained, IngressPorts, NodeSettings, is_address};
use narun_crdt::roster::{HeldVolume, InstanceReport, State};
use narun_spec::check_label;

use crate::ClusterState;
use crate::effect::Response;
use crate::mutation::Edit;
use crate::out::Out;
use crate::services::placement::Drain;

/// The maximum number of labels per node. They are part of its facts, which every node stores.
pub(crate) const LABELS_MAX: usize = 64;

/// The maximum number of addresses that users may set for a node: one for each network that other nodes connect from.
const ADDRESSES_SET_MAX: usize = 4;

type Answer = Result<Response, Refusal>;

/// All nodes' settings.
#[derive(Debug, Default)]
pub(crate) struct NodeSettingsTable {
    of: BTreeMap<NodeKey, NodeSettings>,
}

impl NodeSettingsTable {
    /// Applies a node's current document. Settings from a later version that this one cannot read count as absent.
    pub(crate) fn update(&mut self, node: NodeKey, content: Option<&Content>) {
        let body = content.filter(|content| content.deleted_at.is_none());
        let body = body.and_then(|content| content.revisions.get(&content.current?));
        match body.and_then(|body| minicbor::decode::<NodeSettings>(body).ok()) {
            Some(settings) => drop(self.of.insert(node, settings)),
            None => drop(self.of.remove(&node)),
        }
    }

    /// Since when a node is drained, if it is.
    pub(crate) fn drained(&self, node: &NodeKey) -> Option<&Drained> {
        self.of.get(node)?.drained.as_ref()
    }

    /// The addresses that users have set for a node.
    pub(crate) fn addresses(&self, node: &NodeKey) -> &[String] {
        self.of.get(node).map_or(&[], |settings| &settings.addresses)
    }

    /// The ingress ports that a user has set for a node.
    pub(crate) fn ingress(&self, node: &NodeKey) -> Option<IngressPorts> {
        self.of.get(node)?.ingress
    }

    /// The volumes that a node must delete.
    pub(crate) fn discarded(&self, node: &NodeKey) -> &[HeldVolume] {
        self.of.get(node).map_or(&[], |settings| &settings.discarded)
    }

    /// The volumes whose data a node must not keep after their deletion.
    pub(crate) fn purged(&self, node: &NodeKey) -> &[HeldVolume] {
        self.of.get(node).map_or(&[], |settings| &settings.purged)
    }

    /// The deleted volumes that a node must restore.
    pub(crate) fn undeleted(&self, node: &NodeKey) -> &[HeldVolume] {
        self.of.get(node).map_or(&[], |settings| &settings.undeleted)
    }

    /// `labels` with the users' additions and removals applied.
    pub(crate) fn over(&self, node: &NodeKey, labels: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        self.of.get(node).map_or_else(|| labels.clone(), |settings| settings.over(labels))
    }
}

pub(crate) fn label_node(
    cluster: &ClusterState,
    name: &NodeName,
    set: BTreeMap<String, String>,
    remove: &BTreeSet<String>,
    out: &mut Out,
) -> Answer {
    let invalid = |message: String| Refusal::invalid(message);
    for (key, value) in &set {
        check_label(key, value).map_err(invalid)?;
    }
    if let Some(both) = remove.iter().find(|key| set.contains_key(*key)) {
        return Err(invalid(format!("the label `{both}` cannot be both set and removed at once")));
    }
    let node = cluster.member(name)?.key;
    let reported = match node == cluster.me {
        true => Some(&cluster.config.labels),
        false => cluster.reports.facts(&node).map(|facts| &facts.labels),
    };
    let mut after = cluster.settings_of(&node);
    let before = after.labels.clone();
    for key in remove {
        // No removal needs to be recorded for a label that the node is known not to have.
        match reported {
            Some(reported) if !reported.contains_key(key) => drop(after.labels.remove(key)),
            _ => drop(after.labels.insert(key.clone(), None)),
        }
    }
    after.labels.extend(set.into_iter().map(|(key, value)| (key, Some(value))));
    let labels = after.over(reported.unwrap_or(&BTreeMap::new()));
    if labels.len().max(after.labels.len()) > LABELS_MAX {
        return Err(Refusal::limit(format!("a node can have at most {LABELS_MAX} labels")));
    }
    let changed = after.labels != before;
    if changed {
        write_settings(cluster, &node, after, out);
    }
    Ok(Response::Labelled { labels, changed })
}

pub(crate) fn address_node(cluster: &ClusterState, name: &NodeName, addresses: Vec<String>, out: &mut Out) -> Answer {
    if let Some(wrong) = addresses.iter().find(|address| !is_address(address) || address.ends_with(":0")) {
        let text = format!("invalid address `{}`: expected HOST:PORT", wrong.escape_debug());
        return Err(Refusal::invalid(text));
    }
    if addresses.len() > ADDRESSES_SET_MAX {
        let text = format!("too many addresses ({}): the limit is {ADDRESSES_SET_MAX}", addresses.len());
        return Err(Refusal::limit(text));
    }
    let node = cluster.member(name)?.key;
    let mut settings = cluster.settings_of(&node);
    let changed = settings.addresses != addresses;
    if changed {
        settings.addresses = addresses;
        write_settings(cluster, &node, settings, out);
    }
    Ok(Response::NodeSet { changed })
}

pub(crate) fn drain_node(cluster: &ClusterState, name: &NodeName, out: &mut Out) -> Answer {
    let node = cluster.member(name)?.key;
    let mut settings = cluster.settings_of(&node);
    let changed = settings.drained.is_none();
    if changed {
        settings.drained = Some(Drained { since: cluster.now.wall, asked_at: cluster.config.name.to_string() });
        write_settings(cluster, &node, settings, out);
    }
    Ok(Response::NodeSet { changed })
}

pub(crate) fn uncordon_node(cluster: &ClusterState, name: &NodeName, out: &mut Out) -> Answer {
    let node = cluster.member(name)?.key;
    let mut settings = cluster.settings_of(&node);

    let changed = settings.drained.take().is_some();
    if changed {
        write_settings(cluster, &node, settings, out);
    }
    Ok(Response::NodeSet { changed })
}

pub(crate) fn write_settings(cluster: &ClusterState, node: &NodeKey, settings: NodeSettings, out: &mut Out) {
    let key = DocKey::node(node);
    let settings = NodeSettings { author: cluster.me, at: cluster.now.wall, ..settings };
    out.edit_document(&key, Edit::put(move |number| NodeSettings { number, ..settings }.encode()));
}

impl ClusterState {
    /// The progress of each drain. This runs every turn, so it must not scan all members.
    pub(crate) fn current_drains(&self) -> BTreeMap<NodeKey, Drain> {
        let drained = self.node_settings.of.iter().filter(|(_, settings)| settings.drained.is_some());
        let stopping = self.reports.stopping().iter().chain([&self.me]).filter(|node| self.is_stopping(node));
        let members = drained.map(|(node, _)| node).chain(stopping).filter(|node| self.nodes.is_member(node));
        members.map(|node| (*node, if self.has_movable(node) { Drain::Moving } else { Drain::Empty })).collect()
    }

    /// Looks up a member by name. The refusal lists the existing names.
    pub(crate) fn member(&self, name: &NodeName) -> Result<&Admission, Refusal> {
        self.nodes.by_name(name).ok_or_else(|| {
            let names: Vec<&str> = self.nodes.members().values().map(|member| member.name.as_str()).collect();
            Refusal::not_found(format!("there is no node `{name}` in this cluster"))
                .hint(format!("its nodes are: {}", names.join(", ")))
        })
    }

    pub(crate) fn settings_of(&self, node: &NodeKey) -> NodeSettings {
        self.node_settings.of.get(node).cloned().unwrap_or_else(|| NodeSettings {
            number: 0,
            labels: BTreeMap::new(),
            drained: None,
            author: self.me,
            at: self.now.wall,
            addresses: Vec::new(),
            discarded: Vec::new(),
            purged: Vec::new(),
            undeleted: Vec::new(),
            ingress: None,
        })
    }

    /// A node's drain progress.
    pub(crate) fn drain_of(&self, node: &NodeKey) -> Drain {
        self.drains.get(node).copied().unwrap_or(Drain::No)
    }

    /// Whether a node reports an instance that another node could run in its place.
    fn has_movable(&self, node: &NodeKey) -> bool {
        let goes = |name: &ServiceName| {
            let Some(service) = self.services.get(name).filter(|service| self.is_movable(service)) else {
                return false;
            };
            // A finished instance stays where it is and does not hold up the drain.
            let is_over =
                |one: &InstanceReport| one.state() == State::Finished && one.launch_hash == service.current.launch_hash;
            self.reports.report(name, node).is_some_and(|report| !report.instances.iter().all(is_over))
        };
        self.reports.services_of(node).any(goes)
    }
}
