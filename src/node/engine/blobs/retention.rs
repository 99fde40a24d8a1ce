//! Why this node keeps each blob, and which blobs it removes for its size limit or for `narun image gc`. Pure.

pub(crate) mod occupied;

use std::collections::BTreeSet;
use std::time::Duration;

use narun_blobs_core::inventory::{Cleanup, Inventory, Reason};
use narun_blobs_core::plan::{Sweep, replica_nodes};
use narun_core::ids::{BlobHash, NodeKey};
use narun_core::time::Mono;
use narun_crdt::roster::HostProblem;

use crate::effect::Response;
use crate::out::Out;
use crate::services::{Rev, Service};
use crate::{ClusterState, Engine};

/// How often a store over its limit is rechecked. Almost any event can make a blob dispensable.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How long a store must exceed its limit before that is reported. During an update, both binaries are briefly in use.
const TELL_AFTER: Duration = Duration::from_secs(6);

/// A store that is over its limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Overfull {
    since: Mono,
    pub(crate) look_at: Mono,
}

/// A user's request to remove blobs. It waits for the writes before it, which may be what releases them.
#[derive(Debug)]
pub(crate) struct WaitingCleanup {
    request: u64,
    cleanup: Cleanup,
    after_write: u64,
}

impl Engine {
    pub(crate) fn request_cleanup(&mut self, request: u64, cleanup: Cleanup, out: &mut Out) {
        // Earlier inputs of the same batch may have changed the references.
        self.settle_services(out);
        let after_write = if cleanup == Cleanup::default() { 0 } else { self.components.unsynced.last() };
        self.cleanups.push(WaitingCleanup { request, cleanup, after_write });
        self.settle_cleanups(out);
    }

    pub(crate) fn settle_cleanups(&mut self, out: &mut Out) {
        for waiting in std::mem::take(&mut self.cleanups) {
            if self.components.unsynced.releases_blobs(&self.cluster, waiting.after_write) {
                self.cleanups.push(waiting);
            } else {
                let response = self.clean_store(&waiting.cleanup, out);
                out.answer(waiting.request, Ok(response));
            }
        }
    }

    /// Removes the blobs that a user asked to remove, and returns the remaining ones.
    fn clean_store(&mut self, cleanup: &Cleanup, out: &mut Out) -> Response {
        self.settle_services(out);
        let before = self.inventory();
        for (hash, what) in before.to_clean(cleanup) {
            out.act(self.cluster.copies.sweep(hash, what));
            self.dirty.copies = true;
        }
        let inventory = self.inventory();
        Response::Inventory { freed: before.size() - inventory.size(), inventory }
    }

    /// Removes the directories of releases that are no longer run. Their blobs stay.
    pub(crate) fn remove_idle_releases(&mut self, out: &mut Out) {
        let idle = self.cluster.copies.take_idle_releases(self.cluster.now.mono);
        if idle.is_empty() || !self.cluster.knows_references() || !self.cluster.instances.is_known() {
            return;
        }
        let running = self.cluster.blobs_running_here();
        for hash in idle.into_iter().filter(|hash| !running.contains(hash)) {
            out.act(self.cluster.copies.sweep(hash, Sweep::Executable));
        }
    }

    pub(crate) fn settle_store_limit(&mut self, out: &mut Out) {
        let (now, Some(limit)) = (self.cluster.now.mono, self.cluster.config.store_max) else { return };
        if self.cluster.copies.size() > limit && self.overfull.is_none_or(|overfull| overfull.look_at <= now) {
            for (hash, what) in self.inventory().to_evict() {
                out.act(self.cluster.copies.sweep(hash, what));
            }
            let since = self.overfull.map_or(now, |overfull| overfull.since);
            self.overfull = Some(Overfull { since, look_at: now + POLL_INTERVAL });
        }
        self.overfull.take_if(|_| self.cluster.copies.size() <= limit);
    }

    /// Republishes this node's facts when its store starts or stops being a problem.
    pub(crate) fn look_at_store(&mut self) {
        let lasts = self.overfull.is_some_and(|overfull| self.cluster.now.mono.since(overfull.since) >= TELL_AFTER);
        self.dirty.cluster |= std::mem::replace(&mut self.reports_overfull, lasts) != lasts;
        self.dirty.copies |= self.overfull.is_some_and(|overfull| overfull.look_at <= self.cluster.now.mono);
    }

    /// The problem that this node reports while its store exceeds the limit.
    pub(crate) fn store_problem(&self) -> Option<HostProblem> {
        self.reports_overfull.then(|| HostProblem {
            message: "its store is over `--store-limit`: all remaining blobs are in use or referenced".to_owned(),
            hint: "`narun image list --all` shows why; `narun image gc --keep N` releases older revisions".to_owned(),
        })
    }

    fn inventory(&self) -> Inventory {
        let (needs, nodes, running) =
            (self.cluster.needs(), self.cluster.blob_holders(), self.cluster.blobs_running_here());
        let is_informed = self.cluster.knows_references() && self.cluster.instances.is_known();
        let is_safe_elsewhere = |hash: &BlobHash| {
            let holds = |node: &NodeKey| {
                self.cluster.nodes.reachable().contains(node)
                    && self.cluster.reports.holders(hash).any(|holder| holder == node)
            };
            // All nodes rank the replica nodes the same way, so two nodes never rely on each other.
            let replica_nodes = replica_nodes(hash, &nodes);
            !replica_nodes.is_empty() && replica_nodes.iter().all(holds)
        };
        let reason = |hash: &BlobHash| match needs.get(hash) {
            need if running.contains(hash) || need.is_some_and(|need| need.to_run || need.to_unpack) => Reason::InUse,
            _ if !is_informed => Reason::Unknown,
            _ if self.components.snapshots.pins(hash) => Reason::Replica,
            Some(_) if !is_safe_elsewhere(hash) => Reason::Replica,
            None if self.components.unsynced.keeps(&self.cluster, hash) => Reason::Replica,
            _ if self.cluster.copies.is_fresh_upload(self.cluster.now.mono, hash) => Reason::Uploaded,
            Some(_) => Reason::Cached,
            None => Reason::Unused,
        };
        Inventory { items: self.cluster.copies.items(reason), limit: self.cluster.config.store_max }
    }
}

impl ClusterState {
    /// Whether this node knows all references to blobs. Until then it removes none.
    pub(crate) fn knows_references(&self) -> bool {
        self.caught_up && self.demand.knows_jobs() && self.services.unreadable().is_empty()
    }

    /// The revisions of a service's instances on this node. The report has only one run of each instance, but also
    /// those of the previous boot.
    pub(crate) fn revisions_here<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a Rev> {
        let reported = self.reports.report(&service.name, &self.me).into_iter().flat_map(|report| &report.instances);
        let hashes: BTreeSet<BlobHash> =
            reported.map(|one| one.launch_hash).chain(self.instances.launch_hashes(&service.name)).collect();
        service.history.iter().filter(move |rev| hashes.contains(&rev.launch_hash))
    }

    /// The blobs of this node's instances and attempts, including those that are stopping.
    fn blobs_running_here(&self) -> BTreeSet<BlobHash> {
        let services = self.reports.services_of(&self.me).filter_map(|name| self.services.get(name));
        let of_instances = services.flat_map(|service| self.revisions_here(service));
        let of_revisions = of_instances.chain(self.attempted()).flat_map(|rev| rev.blobs());
        of_revisions.chain(self.copies.occupied.indexes()).collect()
    }
}
