//! Users' requests: start, retry or cancel an upgrade, and order a restart or a power-off. Pure.

use rand::RngExt;

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, NodeName};
use narun_core::image::Image;
use narun_core::refusal::Refusal;
use narun_core::version::Version;
use narun_crdt::catalog::DocKey;
use narun_crdt::upgrade::{Action, Order, PowerOff, Upgrade};

use super::host_orders::order_node;
use super::{UpgradeState, UpgradeStatus};
use crate::ClusterState;
use crate::effect::Response;
use crate::out::{Out, encode};
use crate::requests::Answer;

#[derive(Clone, Debug)]
pub enum UpgradeRequest {
    Status,
    Start(NewUpgrade),
    /// Let no further node switch. The nodes that have switched keep the new version.
    Cancel,
    Order {
        node: NodeName,
        action: Action,
    },
    /// Return a node's response to its last order to power off.
    PowerOffStatus(NodeName),
}

impl UpgradeRequest {
    pub fn is_reading(&self) -> bool {
        matches!(self, Self::Status | Self::PowerOffStatus(_) | Self::Start(NewUpgrade { dry_run: true, .. }))
    }
}

/// Verified binaries, which are complete and durable in this node's store.
#[derive(Clone, Debug)]
pub struct NewUpgrade {
    pub binaries: Vec<(Version, Image)>,
    /// Check everything and store nothing.
    pub dry_run: bool,
}

#[derive(Clone, PartialEq, Debug)]
pub enum UpgradeResponse {
    /// `None` if there is no upgrade.
    Status(Option<UpgradeStatus>),
    Started {
        status: UpgradeStatus,
        changed: bool,
    },
    Cancelled {
        existed: bool,
    },
    Ordered(Order),
    PowerOff(Option<PowerOff>),
}

pub(crate) fn upgrade_request(cluster: &ClusterState, request: UpgradeRequest, out: &mut Out) -> Answer {
    let response = match request {
        UpgradeRequest::Status => {
            UpgradeResponse::Status(cluster.upgrades.current.as_ref().map(|upgrade| cluster.status_of(upgrade)))
        }
        UpgradeRequest::Start(new) => start_upgrade(cluster, new, out)?,
        UpgradeRequest::Cancel => {
            let existed = cluster.upgrades.current.is_some();
            if existed {
                // An empty revision means that there is no upgrade.
                out.put_document(&DocKey::upgrade(), Vec::new());
            }
            UpgradeResponse::Cancelled { existed }
        }
        UpgradeRequest::Order { node, action } => order_node(cluster, &node, action, out)?,
        UpgradeRequest::PowerOffStatus(node) => {
            let report = cluster.upgrades.reports.get(&cluster.member(&node)?.key);
            UpgradeResponse::PowerOff(report.and_then(|report| report.power_off.clone()))
        }
    };
    Ok(Response::Upgrades(response))
}

fn start_upgrade(cluster: &ClusterState, new: NewUpgrade, out: &mut Out) -> Result<UpgradeResponse, Refusal> {
    let known = cluster.all_know("`narun upgrade`", Feature::Upgrades);
    known.map_err(|refusal| refusal.hint("install the new version on their hosts, and restart them"))?;
    let (version, binaries) = one_version(new.binaries)?;
    cluster.check_members(&version, &binaries)?;
    if let Some(current) = &cluster.upgrades.current {
        let status = cluster.status_of(current);
        let is_same = (&current.version, &current.binaries) == (&version, &binaries);
        match status.state {
            UpgradeState::Running if !is_same => {
                let text = format!("another upgrade, to {}, is in progress", current.version);
                return Err(Refusal::conflict(text).hint("`narun upgrade --cancel` ends it"));
            }
            UpgradeState::Running | UpgradeState::Waiting | UpgradeState::Complete if is_same => {
                return Ok(UpgradeResponse::Started { status, changed: false });
            }
            _ => {}
        }
    }
    let upgrade = Upgrade { id: out.rng.random(), version, binaries, author: cluster.me, at: cluster.now.wall };
    if !new.dry_run {
        out.put_document(&DocKey::upgrade(), encode(&upgrade));
    }
    Ok(UpgradeResponse::Started { status: cluster.status_of(&upgrade), changed: true })
}

impl ClusterState {
    /// Refuses a downgrade, and an upgrade that some member could not take part in.
    fn check_members(&self, version: &Version, binaries: &[Image]) -> Result<(), Refusal> {
        let names = |is_meant: &dyn Fn(&NodeKey) -> bool| {
            let members = self.nodes.members().iter().filter(|(key, _)| is_meant(key));
            Some(members.map(|(_, it)| format!("`{}`", it.name)).collect::<Vec<_>>().join(", "))
                .filter(|it| !it.is_empty())
        };
        if let Some(newer) = names(&|node| self.version_of(node).is_some_and(|own| own > *version)) {
            let text = format!("cannot downgrade to {version}: a later version runs on {newer}");
            return Err(Refusal::conflict(text).hint("an earlier version may not read their data"));
        }
        let missing = |node: &NodeKey| {
            let platform = &self.reports.facts(node)?.platform;
            let is_needed = self.version_of(node).is_none_or(|own| own < *version);
            (is_needed && binaries.iter().all(|binary| binary.platform != *platform)).then_some(platform)
        };
        let Some(platform) = self.nodes.members().keys().find_map(missing) else { return Ok(()) };
        let nodes = names(&|node| missing(node) == Some(platform)).unwrap_or_default();
        Err(Refusal::invalid(format!("there is no binary for {platform}, the platform of {nodes}"))
            .hint("pass one binary for each platform"))
    }
}

/// Checks the form of the setting `upgrade.keys`. A key is 42 bytes in Base64, of which the first two are `Ed`.
pub(crate) fn check_keys(text: &str) -> Result<(), Refusal> {
    let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"+/".contains(&byte);
    let is_key = |key: &str| key.len() == 56 && key.starts_with("RW") && key.bytes().all(is_base64);
    // The text is not repeated, because it may be the secret key.
    let expected = "invalid key: expected the second line of `minisign.pub`, which has 56 characters";
    if text.split(',').map(str::trim).all(is_key) { Ok(()) } else { Err(Refusal::invalid(expected)) }
}

/// The version of all the binaries, and the binaries by platform.
fn one_version(mut given: Vec<(Version, Image)>) -> Result<(Version, Vec<Image>), Refusal> {
    given.sort_by(|(_, a), (_, b)| a.platform.cmp(&b.platform));
    for pair in given.windows(2) {
        let ((first, a), (second, b)) = (&pair[0], &pair[1]);
        if first != second {
            return Err(Refusal::invalid(format!("the binaries have different versions: {first} and {second}")));
        }
        if a.platform == b.platform {
            return Err(Refusal::invalid(format!("two binaries are for {}", a.platform)));
        }
    }
    let version = given.first().ok_or_else(|| Refusal::invalid("an upgrade needs a binary"))?.0.clone();
    Ok((version, given.into_iter().map(|(_, binary)| binary).collect()))
}
