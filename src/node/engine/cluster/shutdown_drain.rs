//! The shutdown drain: other nodes take over a node's instances before it stops. Pure.
//!
//! The node announces this in its facts ([`Facts::stopping`]), and every member treats it as drained. It is not a
//! stored setting, so it ends when the node restarts.
//!
//! [`Facts::stopping`]: narun_crdt::roster::Facts::stopping

use narun_core::ids::{NodeKey, ServiceName};

use crate::Engine;
use crate::effect::Response;
use crate::out::Out;
use crate::view::NodeStatus;

/// Whether this node is about to stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum ShutdownDrain {
    #[default]
    No,
    /// Other nodes are taking over. This request is answered once they have.
    Until(u64),
    /// Other nodes have taken over what they can.
    Done,
}

impl Engine {
    /// Starts the shutdown drain. The response is sent when it completes.
    pub(crate) fn drain_for_shutdown(&mut self, request: u64) {
        self.shutdown_drain = ShutdownDrain::Until(request);
        self.dirty.cluster = true;
    }

    /// Whether a member is about to stop.
    pub(crate) fn is_stopping(&self, node: &NodeKey) -> bool {
        if *node == self.cluster.me {
            return self.shutdown_drain != ShutdownDrain::No || self.handover.waits_for_work(node);
        }
        self.cluster.reports.stopping().contains(node) && self.cluster.nodes.status(node).0 != NodeStatus::Down
    }

    /// Responds once no local instance is waiting for its successor on another node.
    pub(crate) fn settle_shutdown_drain(&mut self, out: &mut Out) {
        let ShutdownDrain::Until(request) = self.shutdown_drain else { return };
        let here: Vec<&ServiceName> = self.cluster.instances.services().collect();
        if here.into_iter().all(|name| self.lingering(name).is_empty() && !self.cluster.instances.is_leaving(name)) {
            self.shutdown_drain = ShutdownDrain::Done;
            out.reply(request, Ok(Response::NodeSet { changed: true }));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::effect::Effect;
    use crate::input::Request;
    use crate::tests::Node;

    #[test]
    fn a_node_without_others_does_not_wait() {
        let mut node = Node::founder();
        node.deploy("{name: web, tag: v1}").unwrap();
        node.obey();
        node.request(Request::DrainForShutdown).unwrap();
        assert!(node.take(|effect| matches!(effect, Effect::Signal { .. }).then_some(())).is_empty(), "it goes on");
    }
}
