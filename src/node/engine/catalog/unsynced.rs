//! Tracks the services and blobs that are affected by a change in memory that is not yet on disk. Pure.
//!
//! Processes, volumes and blobs outlive a crash of the node, and such a change does not. If they followed it, the
//! restarted node would replace a new program with the old one, start a service on a volume that it has wiped, or refer
//! to a blob that it has removed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::ids::{BlobHash, ServiceName};
use narun_core::time::Mono;
use narun_crdt::catalog::DocKey;
use narun_crdt::doc_kind::DocKind;
use narun_crdt::roster::HostProblem;

use crate::ClusterState;
use crate::components::Component;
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
    /// The last pending write that may have removed the last reference to each blob.
    blobs: BTreeMap<BlobHash, u64>,
    /// The last pending write to this node's settings. They affect every service, and the volumes of deleted ones.
    own_settings: Option<u64>,
    /// When the disk counts as hung, unless it confirms a write.
    hung_at: Option<Mono>,
    is_hung: bool,
}

impl Unsynced {
    pub(crate) fn problem(&self) -> Option<HostProblem> {
        self.is_hung.then(|| HostProblem {
            message: format!("the disk does not respond: no write has finished for {} s", HUNG_AFTER.as_secs()),
            hint: "check the disk of the data directory; until it responds, send changes to another node".to_owned(),
        })
    }
}

impl Component for Unsynced {
    fn next_deadline(&self, _: &ClusterState) -> Option<Mono> {
        self.hung_at.filter(|_| !self.is_hung)
    }
}

impl Unsynced {
    /// Records a write to a document, and the services that it affects.
    pub(crate) fn note_unsynced(
        &mut self,
        cluster: &ClusterState,
        key: &DocKey,
        services: &BTreeSet<ServiceName>,
        out: &mut Out,
    ) {
        let is_own_settings = key.kind() == DocKind::Node(cluster.me);
        if services.is_empty() && !is_own_settings {
            return;
        }
        let write = self.next_write(cluster, out);
        self.services.extend(services.iter().map(|name| (name.clone(), write)));
        if is_own_settings {
            self.own_settings = Some(write);
        }
    }

    /// Records the blobs that the changes so far have left without a reference.
    pub(crate) fn note_unreferenced(&mut self, cluster: &ClusterState, blobs: Vec<BlobHash>, out: &mut Out) {
        if !blobs.is_empty() {
            let write = self.next_write(cluster, out);
            self.blobs.extend(blobs.into_iter().map(|hash| (hash, write)));
        }
    }

    fn next_write(&mut self, cluster: &ClusterState, out: &mut Out) -> u64 {
        self.last += 1;
        self.hung_at.get_or_insert(cluster.now.mono + HUNG_AFTER);
        out.act_when_durable(Effect::Synced(self.last));
        self.last
    }

    pub(crate) fn look_at_disk(&mut self, cluster: &ClusterState, out: &mut Out) {
        if self.next_deadline(cluster).is_some_and(|at| at <= cluster.now.mono) {
            (self.is_hung, out.dirty.cluster) = (true, true);
            out.dirty.services.extend(cluster.all_service_names());
        }
    }

    pub(crate) fn apply_synced(&mut self, cluster: &ClusterState, write: u64, out: &mut Out) {
        self.hung_at = (write < self.last).then(|| cluster.now.mono + HUNG_AFTER);
        out.dirty.cluster |= std::mem::take(&mut self.is_hung);
        self.blobs.retain(|_, last| *last > write);
        let synced = self.services.extract_if(.., |_, last| *last <= write);
        out.dirty.services.extend(synced.map(|(name, _)| name));
        if self.own_settings.take_if(|last| *last <= write).is_some() {
            out.dirty.services.extend(cluster.all_service_names());
        }
    }

    /// Whether a service's instances and volumes must be left alone for now. Nothing waits for a full or hung disk:
    /// instances must still be restarted, and a deletion may be what frees the space.
    pub(crate) fn waits_for_sync(&self, cluster: &ClusterState, name: &ServiceName) -> bool {
        let is_unsynced = self.own_settings.is_some() || self.services.contains_key(name);
        is_unsynced && self.is_working(cluster)
    }

    /// Whether the disk may still refer to a blob. A full disk does not protect it, because the space is needed.
    pub(crate) fn keeps(&self, cluster: &ClusterState, hash: &BlobHash) -> bool {
        self.blobs.contains_key(hash) && cluster.host.unwritable.is_none()
    }

    /// The last write so far.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// Whether a write up to `write` is about to release a blob.
    pub(crate) fn releases_blobs(&self, cluster: &ClusterState, write: u64) -> bool {
        self.blobs.values().any(|last| *last <= write) && self.is_working(cluster)
    }

    fn is_working(&self, cluster: &ClusterState) -> bool {
        cluster.host.unwritable.is_none() && !self.is_hung
    }
}

#[cfg(test)]
mod tests {
    use narun_blobs_core::inventory::Cleanup;
    use narun_core::plan::{Ended, ProcessEvent};
    use narun_ledger_core::job::BlobChanges;

    use crate::effect::Effect;
    use crate::files::tests::add;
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

    /// Replaces the content 1 of a file with 2 on a slow disk, and then asks for a cleanup.
    fn cleaning_after_a_replacement() -> Node {
        let mut node = Node::founder();
        node.engine.cluster.demand.change_jobs(BlobChanges { is_whole: true, ..BlobChanges::default() });
        add(&mut node, "conf", 1).unwrap();
        node.unsynced = Some(Vec::new());
        add(&mut node, "conf", 2).unwrap();
        node.input(Input::Request {
            id: 100,
            request: Request::CleanStore(Cleanup { all: true, ..Cleanup::default() }),
        });
        node
    }

    /// The removed contents, and the number of responses.
    fn cleaned(node: &mut Node) -> (Vec<u8>, usize) {
        let swept = node.take(|effect| if let Effect::Sweep(hash, _) = effect { Some(hash.0[0]) } else { None });
        (swept, node.take(|effect| matches!(effect, Effect::Reply { id: 100, .. }).then_some(())).len())
    }

    #[test]
    fn a_cleanup_waits_for_the_writes_before_it_and_spares_the_blobs_of_later_ones() {
        let mut node = cleaning_after_a_replacement();
        assert_eq!(cleaned(&mut node), (vec![], 0));
        let writes = node.unsynced.replace(Vec::new()).unwrap();
        add(&mut node, "conf", 3).unwrap();
        node.inputs(writes);
        assert_eq!(cleaned(&mut node), (vec![1], 1));
    }

    #[test]
    fn a_cleanup_spares_a_blob_on_a_hung_disk_but_not_on_a_full_one() {
        let mut node = cleaning_after_a_replacement();
        node.wait(super::HUNG_AFTER);
        assert_eq!(cleaned(&mut node), (vec![], 1));

        let mut node = cleaning_after_a_replacement();
        node.input(Input::Host(HostState { unwritable: Some("full".into()), ..HostState::default() }));
        assert_eq!(cleaned(&mut node), (vec![1], 1));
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
