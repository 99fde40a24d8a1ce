//! The record of what has already run, so that a rebuilt cluster does not repeat it on the restored data. Pure.

use std::collections::BTreeSet;

use narun_core::ids::{BlobHash, ServiceName};
use narun_crdt::configuration::Item;
use narun_crdt::revision::Revision;
use narun_crdt::roster::{InstanceReport, State};
use narun_crdt::secret::SecretPins;
use narun_spec::{Restart, RunMode};

use crate::ClusterState;
use crate::mutation::Mutation;
use crate::out::Out;
use crate::services::draft::Draft;
use crate::services::{Rev, Service};

/// The cause of the revision that records a `preDeploy` of the old cluster.
pub(crate) const REBUILD: &str = "rebuild";

impl ClusterState {
    pub(super) fn outcome_items(&self) -> Vec<Item> {
        let mut items = Vec::new();
        for service in self.services.iter().filter(|service| service.current.spec.mode == RunMode::Service) {
            let current = &service.current;
            let mut done: BTreeSet<BlobHash> = service.observed().flat_map(|it| &it.pre_deployed).copied().collect();
            let is_done = !current.spec.pre_deploy.is_empty() && self.is_pre_deployed(service);
            done.extend(is_done.then_some(current.content_hash));
            let revisions = service.history.iter().chain([current]);
            let done: BTreeSet<_> =
                revisions.filter(|rev| done.contains(&rev.content_hash)).map(portable_hash).collect();
            if !done.is_empty() {
                items.push(Item::PreDeployed(service.name.clone(), done.into_iter().collect()));
            }
            if self.has_finished(service) {
                items.push(Item::Finished(service.name.clone()));
            }
        }
        items
    }

    fn has_finished(&self, service: &Service) -> bool {
        let mut instances = self.reports.reports(&service.name).flat_map(|(_, report)| &report.instances).peekable();
        // A failed run may have changed the data too.
        let is_final = |it: &InstanceReport| it.ready || service.current.spec.supervision.restart == Restart::Never;
        instances.peek().is_some()
            && instances.all(|it| {
                it.launch_hash == service.current.launch_hash && it.state() == State::Finished && is_final(it)
            })
    }
}

/// The content hash of a revision without what an export leaves behind: its pins of secrets, and its origin.
fn portable_hash(rev: &Rev) -> BlobHash {
    Revision { secrets: SecretPins::new(), origin: 0, ..rev.revision.clone() }.content_hash(&rev.spec, &rev.files)
}

/// Records that `preDeploy` has succeeded, if the service is stopped and has one of these contents.
pub(super) fn mark_pre_deployed(cluster: &ClusterState, name: &ServiceName, contents: &[BlobHash], out: &mut Out) {
    let is_meant = |service: &&Service| {
        let current = &service.current;
        current.revision.stopped && contents.contains(&portable_hash(current)) && !cluster.is_pre_deployed(service)
    };
    if let Some(service) = cluster.services.get(name).filter(is_meant) {
        let draft = Draft::of_revision(&service.current, REBUILD);
        out.mutate(Mutation::Revise(Box::new(((*service.current.spec).clone(), draft))));
    }
}
