//! The shutdown drain: other nodes take over a node's instances before it stops. Pure.
//!
//! The node announces this in its facts ([`Facts::stopping`]), and every member treats it as drained. It is not a
//! stored setting, so it ends when the node restarts.
//!
//! [`Facts::stopping`]: narun_crdt::roster::Facts::stopping

use narun_core::ids::NodeKey;

use crate::ClusterState;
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

impl ClusterState {
    /// The request to answer, once no local instance is waiting for its successor on another node.
    pub(crate) fn completed_shutdown_drain(&self) -> Option<u64> {
        let ShutdownDrain::Until(request) = self.shutdown_drain else { return None };
        let mut here = self.instances.services();
        here.all(|name| self.lingering(name).is_empty() && !self.instances.is_leaving(name)).then_some(request)
    }

    /// Whether a member is about to stop.
    pub(crate) fn is_stopping(&self, node: &NodeKey) -> bool {
        if *node == self.me {
            return self.shutdown_drain != ShutdownDrain::No || self.departures.waits_for_work(node);
        }
        self.reports.stopping().contains(node) && self.nodes.status(node).0 != NodeStatus::Down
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
        assert!(
            node.take(|effect| matches!(effect, Effect::Signal { .. }).then_some(())).is_empty(),
            "it keeps running"
        );
    }
}
