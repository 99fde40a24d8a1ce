//! Operations on nodes that stay members.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use narun_core::ids::BlobHash;
use narun_core::image::Image;
use narun_core::platform::Platform;
use narun_core::release::Blob;
use narun_crdt::node_settings::IngressPorts;
use narun_crdt::upgrade::Action;
use narun_engine::effect::Response;
use narun_engine::input::Request;
use narun_engine::upgrades::{NewUpgrade, NodeState, UpgradeRequest, UpgradeResponse};

use crate::search::history::Chore;
use crate::search::user::User;

/// How long a real node waits for its shutdown drain. A simulated one waits longer, and starts no runs meanwhile.
const TAKEN_OVER_WITHIN: Duration = Duration::from_secs(10);

pub(super) async fn drain(mut user: User) -> Option<()> {
    let node = user.any_node();
    user.ask(Request::DrainNode { node }).await
}

pub(super) async fn uncordon(mut user: User) -> Option<()> {
    let drained = user.view().nodes.iter().find(|node| node.drain.is_some()).map(|node| node.name.clone());
    let node = drained.unwrap_or_else(|| user.any_node());
    user.ask(Request::UncordonNode { node }).await
}

pub(super) async fn label(mut user: User) -> Option<()> {
    let (node, zone) = (user.any_node(), user.pick(&["a", "b"]));
    user.ask(Request::LabelNode { node, set: [("zone".to_owned(), zone.to_owned())].into(), remove: BTreeSet::new() })
        .await
}

/// Adds an address at which nothing listens, or removes it.
pub(super) async fn set_address(mut user: User) -> Option<()> {
    let (node, address) = (user.any_node(), user.dares(0.5).then(|| "192.0.2.1:7470".to_owned()));
    user.ask(Request::AddressNode { node, addresses: address.into_iter().collect() }).await
}

/// Moves the ports of a node with ingress, or resets them.
pub(super) async fn set_ingress(mut user: User) -> Option<()> {
    let node = user.any_node();
    let view = user.view();
    let facts = view.nodes.iter().find(|it| it.name == node)?.proxy?;
    let moved = |address: Option<SocketAddr>, port| address.map(|address| SocketAddr::new(address.ip(), port));
    let ports =
        user.dares(0.5).then(|| IngressPorts { http: moved(facts.http, 8080), https: moved(facts.https, 8443) });
    user.ask(Request::SetIngress { node, ports }).await
}

/// What the node does when its host shuts down.
pub(super) async fn reboot(mut user: User) -> Option<()> {
    user.token = None;
    if user.dares(0.5) {
        let asked = Instant::now();
        user.send(Request::DrainForShutdown).await;
        if asked.elapsed() > TAKEN_OVER_WITHIN {
            user.with_history(|history| history.leavers.insert(user.host));
        }
    }
    let ended = user.ask(Request::End).await;
    user.with_history(|history| history.chores.push(Chore::Reboot(user.host)));
    ended
}

/// Starts or cancels an upgrade, or restarts a node.
pub(super) async fn upgrade(mut user: User) -> Option<()> {
    let request = match user.pick(&[0, 0, 0, 1, 2]) {
        0 => {
            let blob = Blob { hash: BlobHash::of(b"narun 9"), size: 1 << 20 };
            user.node().shelf.import(blob.hash, blob.size).await;
            let binary = Image::of_binary(Platform::new("linux", "amd64"), blob, "narun");
            UpgradeRequest::Start(NewUpgrade { binaries: vec![("9.0.0".parse().ok()?, binary)], dry_run: false })
        }
        1 => {
            user.disturb("upgrade");
            UpgradeRequest::Cancel
        }
        _ => UpgradeRequest::Order { node: user.any_node(), action: Action::Restart },
    };
    user.say(format!("{request:?}").split('(').next()?);
    if let Response::Upgrades(UpgradeResponse::Started { status, changed: true }) =
        user.send(Request::Upgrades(Box::new(request))).await?
    {
        let is_down = |name| status.nodes.iter().any(|it| it.name == name && it.state == NodeState::Down);
        let down = (0..user.machines.len()).filter(|host| is_down(user.machines[*host].name.clone())).collect();
        user.with_history(|history| history.skipped_by_upgrade.insert(status.upgrade.id, down));
    }
    Some(())
}
