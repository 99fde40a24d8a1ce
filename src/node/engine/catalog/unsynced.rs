//! Tracks the services whose desired state has changed in memory, but not yet on disk. Pure.
//!
//! Processes and volumes outlive a crash of the node, and such a change does not. If they followed it, the restarted
//! node would replace a new program with the old one, or start a service on a volume that it has wiped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::ServiceName;
use narun_core::time::Mono;
use narun_crdt::catalog::DocKey;
use narun_crdt::roster::HostProblem;

use crate::Engine;
use crate::effect::Effect;
use crate::out::Out;

/// How long a disk may confirm none of the pending writes before it counts as hung. A busy disk takes a few seconds.
const HUNG_AFTER: Duration = Duration::from_secs(30);

/// Writes are numbered, and become durable in that order.
#[derive(Debug, Default)]
pub(crate) struct Unsynced {
    last: u64,
    /// The last pending write that affects each service.
    services: BTreeMap<ServiceName, u64>,
    /// The last pending write to this node's settings. They affect every service, and the volumes of deleted ones.
    own_settings: Option<u64>,
    /// When the disk counts as hung, unless it confirms a write.
    hung_at: Option<Mono>,
    is_hung: bool,
}

impl Unsynced {
    pub(crate) fn next_deadline(&self) -> Option<Mono> {
        self.hung_at.filter(|_| !self.is_hung)
    }

    pub(crate) fn problem(&self) -> Option<HostProblem> {
        self.is_hung.then(|| HostProblem {
            message: format!("the disk does not respond: no write has finished for {} s", HUNG_AFTER.as_secs()),
            hint: "check the disk of the data directory; until it responds, send changes to another node".to_owned(),
        })
    }
}

impl Engine {
    /// Records a write to a document, and the services that it affects.
    pub(crate) fn note_unsynced(&mut self, key: &DocKey, services: &BTreeSet<ServiceName>, out: &mut Out) {
        let is_own_settings = key.as_node() == Some(self.cluster.me);
        if services.is_empty() && !is_own_settings {
            return;
        }
        self.unsynced.last += 1;
        let write = self.unsynced.last;
        self.unsynced.hung_at.get_or_insert(self.cluster.now.mono + HUNG_AFTER);
        self.unsynced.services.extend(services.iter().map(|name| (name.clone(), write)));
        if is_own_settings {
            self.unsynced.own_settings = Some(write);
        }
        out.act_when_durable(Effect::Synced(write));
    }

    pub(crate) fn look_at_disk(&mut self) {
        if self.unsynced.next_deadline().is_some_and(|at| at <= self.cluster.now.mono) {
            (self.unsynced.is_hung, self.dirty.cluster) = (true, true);
            self.mark_all_services();
        }
    }

    pub(crate) fn apply_synced(&mut self, write: u64) {
        self.unsynced.hung_at = (write < self.unsynced.last).then(|| self.cluster.now.mono + HUNG_AFTER);
        self.dirty.cluster |= std::mem::take(&mut self.unsynced.is_hung);
        let synced = self.unsynced.services.extract_if(.., |_, last| *last <= write);
        self.dirty.services.extend(synced.map(|(name, _)| name));
        if self.unsynced.own_settings.take_if(|last| *last <= write).is_some() {
            self.mark_all_services();
        }
    }

    /// Whether a service's instances and volumes must be left alone for now. Nothing waits for a full or hung disk:
    /// instances must still be restarted, and a deletion may be what frees the space.
    pub(crate) fn waits_for_sync(&self, name: &ServiceName) -> bool {
        let is_unsynced = self.unsynced.own_settings.is_some() || self.unsynced.services.contains_key(name);
        is_unsynced && self.cluster.host.unwritable.is_none() && !self.unsynced.is_hung
    }
}

#[cfg(test)]
mod tests {
    use narun_core::plan::{Ended, ProcessEvent};

    use crate::input::{HostState, Input, Request};
    use crate::solo_cluster::name;
    use crate::tests::Node;

    #[test]
    fn only_the_changed_service_waits_and_only_for_its_last_write() {
        let mut node = Node::founder();
        node.deploy("{name: db, tag: v1}").unwrap();
        let run = node.obey()[0].run;
        node.unsynced = Some(Vec::new());
        node.deploy("{name: web, tag: v1}").unwrap();
        node.deploy("{name: web, tag: v2}").unwrap();
        node.input(Input::Process(ProcessEvent::Exited { run, ended: Ended { code: Some(1), ..Ended::default() } }));
        node.wait(std::time::Duration::from_secs(5));
        let launched = |node: &mut Node| node.obey().iter().map(|plan| plan.instance.to_string()).collect::<Vec<_>>();
        assert_eq!(launched(&mut node), ["db-0"]);

        let mut writes = node.unsynced.take().unwrap();
        let last = writes.pop().unwrap();
        node.inputs(writes);
        assert!(launched(&mut node).is_empty());
        node.input(last);
        assert_eq!(launched(&mut node), ["web-0"]);
    }

    #[test]
    fn a_hung_disk_is_a_problem_and_delays_a_change_only_briefly() {
        let mut node = Node::founder();
        node.unsynced = Some(Vec::new());
        node.deploy("{name: web, tag: v1}").unwrap();
        node.wait(super::HUNG_AFTER / 2);
        assert_eq!((node.obey().len(), node.engine.view().problems.len()), (0, 0));
        node.wait(super::HUNG_AFTER / 2);
        assert_eq!((node.obey().len(), node.engine.view().problems.len()), (1, 1));
        let writes = node.unsynced.take().unwrap();
        node.inputs(writes);
        assert_eq!(*node.engine.view().problems, []);
    }

    #[test]
    fn nothing_waits_for_a_full_disk() {
        let mut node = Node::founder();
        node.deploy("{name: web, tag: v1}").unwrap();
        node.obey();
        node.unsynced = Some(Vec::new());
        node.request(Request::Delete { service: name("web"), keep_data: false }).unwrap();
        node.obey();
        assert!(node.engine.cluster.instances.has(&name("web")));
        node.input(Input::Host(HostState { unwritable: Some("full".into()), ..HostState::default() }));
        node.obey();
        assert!(!node.engine.cluster.instances.has(&name("web")));
    }
}
