//! Formats the progress of an upgrade. Pure.

use narun_client::wire::states::{UpgradeNodeState, UpgradeState};
use narun_client::wire::upgrade::{Upgrade, UpgradeNode};

use crate::console::escape::one_line;
use crate::console::table::table;

pub(super) fn version(upgrade: &Upgrade) -> String {
    one_line(upgrade.version.as_deref().unwrap_or_default()).to_string()
}

/// One line on the whole upgrade.
pub(super) fn summary(upgrade: &Upgrade) -> String {
    let version = version(upgrade);
    let is_done = |node: &&UpgradeNode| node.state == UpgradeNodeState::Done;
    let done = format!("{} of {} nodes", upgrade.nodes.iter().filter(is_done).count(), upgrade.nodes.len());
    match (&upgrade.state, &upgrade.waits_for) {
        (UpgradeState::None, _) => "there is no upgrade".to_owned(),
        (UpgradeState::Complete, _) => format!("all nodes run narun {version}"),
        (UpgradeState::Waiting, _) => {
            format!("{done} run narun {version}; nodes that are down follow when they are back")
        }
        (UpgradeState::Stopped, _) => format!("the upgrade to {version} has stopped after {done}"),
        (_, Some(what)) => format!("{done} run narun {version}; the upgrade waits for {}", one_line(what)),
        (_, None) => format!("{done} run narun {version}; the upgrade continues"),
    }
}

pub(super) fn nodes(upgrade: &Upgrade) -> String {
    let row = |UpgradeNode { name, version, state, reason }: &UpgradeNode| {
        let or_dash = |text: &Option<String>| one_line(text.as_deref().unwrap_or("-")).to_string();
        [name.clone(), or_dash(version), state.to_string(), or_dash(reason)]
    };
    match upgrade.nodes.is_empty() {
        true => String::new(),
        false => table(["NAME", "VERSION", "STATE", "REASON"], upgrade.nodes.iter().map(row)),
    }
}

/// A node's state, for a line of progress.
pub(super) fn node(node: &UpgradeNode) -> String {
    let reason = node.reason.as_deref().map(|reason| format!(": {}", one_line(reason))).unwrap_or_default();
    format!("{}: {}{reason}", node.name, node.state)
}
