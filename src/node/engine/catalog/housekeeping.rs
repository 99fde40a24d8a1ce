//! Compacts histories and purges tombstones that are no longer needed. Pure.
//!
//! Automerge keeps every change, and a tombstone must be kept until every member has seen the deletion. Both can go
//! once every member has reported the same catalog for an hour in which all were reachable: the last report of a
//! partitioned member says nothing about later writes on its side. Members that are absent for a week are not waited
//! for (`absence`).

use std::time::Duration;

use narun_core::ids::NodeKey;
use narun_core::time::Mono;
use narun_crdt::catalog::DocKey;
use narun_crdt::roster::{CatalogReport, Subject};
use narun_crdt::tree::Version;

use crate::effect::Table;
use crate::mutation::Edit;
use crate::out::Out;
use crate::view::NodeStatus;
use crate::{ClusterState, Engine};

/// How often housekeeping runs, which also limits how often a node reports its catalog. One record a minute is cheap;
/// one per change would flood the cluster.
const EVERY: Duration = Duration::from_secs(60);

/// How long a node postpones its report while the catalog keeps changing. No agreement can begin then, and the reports
/// of all members would only compete with the changes. It is far below [`AGREED_FOR`], so that an outdated report
/// cannot complete an agreement by itself.
const REPORT_POSTPONED_MAX: Duration = Duration::from_secs(600);

/// A full settle runs every minute for up to this many services, and proportionally less often for more, because it
/// takes about ten milliseconds per thousand.
const SETTLED_A_MINUTE: usize = 1_000;

/// How long all members must have reported the same catalog.
const AGREED_FOR: Duration = Duration::from_secs(3600);

/// How often a node reports an unchanged catalog. The report is a 200-byte sign of life, and a day is short compared
/// with the week after which a node counts as absent.
const REPORT_AGAIN: Duration = Duration::from_secs(24 * 3600);

/// A document's history is compacted when it exceeds this many changes. The last 20 revisions are always kept.
const HISTORY_MAX: usize = 100;

/// The minimum age of a tombstone before it is purged.
const TOMBSTONE_KEPT: Duration = Duration::from_secs(24 * 3600);

/// When housekeeping is due, and since when all members agree.
#[derive(Debug)]
pub(crate) struct Housekeeping {
    next: Mono,
    /// Minutes until the next full settle.
    settles_in: usize,
    /// The catalog at the previous housekeeping.
    previous: Option<Version>,
    /// When this node's report was last brought up to date.
    reported_at: Mono,
    agreed: Option<(Version, Mono)>,
}

impl Housekeeping {
    pub(crate) fn new(now: Mono) -> Self {
        Self { next: now + EVERY, settles_in: 1, previous: None, reported_at: now, agreed: None }
    }

    /// Records the current catalog, and returns whether to report it now.
    fn takes_report(&mut self, now: Mono, root: Version) -> bool {
        let is_changing = self.previous.replace(root).is_some_and(|previous| previous != root);
        let is_due = !is_changing || now.since(self.reported_at) >= REPORT_POSTPONED_MAX;
        if is_due {
            self.reported_at = now;
        }
        is_due
    }

    pub(crate) fn is_due(&self, now: Mono) -> bool {
        self.next <= now
    }

    pub(crate) fn next_deadline(&self) -> Mono {
        self.next
    }
}

impl Engine {
    pub(crate) fn settle_housekeeping(&mut self, out: &mut Out) {
        let now = self.cluster.now.mono;
        if !self.housekeeping.is_due(now) {
            return;
        }
        self.housekeeping.next = now + EVERY;
        self.cluster.volumes.look();
        // Tickets expire through time alone; nothing else here needs a check every minute.
        self.dirty.tickets = true;
        self.update_view();
        self.housekeeping.settles_in -= 1;
        if self.housekeeping.settles_in == 0 {
            self.housekeeping.settles_in = self.cluster.services.iter().count() / SETTLED_A_MINUTE + 1;
            self.settle_everything(out);
        }
        for holder in self.cluster.abandoned_values() {
            self.edit_document(&DocKey::secret(&holder), Edit::Delete, out);
        }
        let root = self.cluster.catalog.tree().root();
        if self.housekeeping.takes_report(now, root) {
            self.report_catalog(root, out);
        }

        let agree =
            self.cluster.nodes.members().keys().all(|key| self.cluster.is_away(key) || self.cluster.agrees(key, root));
        self.housekeeping.agreed = match self.housekeeping.agreed {
            _ if !agree => None,
            Some((agreed, since)) if agreed == root => Some((agreed, since)),
            _ => Some((root, now)),
        };
        if self.housekeeping.agreed.is_some_and(|(_, since)| now.since(since) >= AGREED_FOR) {
            self.compact_histories(out);
            self.forget_tombstones(out);
        }
    }

    fn report_catalog(&mut self, root: Version, out: &mut Out) {
        let now = self.cluster.now.wall;
        let said =
            self.cluster.reports.catalog(&self.cluster.me).and_then(|report| report.at.filter(|_| report.root == root));
        // A clock that was set back must not stop the node from reporting.
        let recent = said.filter(|at| *at <= now && now.since(*at) < REPORT_AGAIN);
        self.publish(Subject::catalog(), Some(&CatalogReport { root, at: Some(recent.unwrap_or(now)) }), out);
    }

    fn compact_histories(&mut self, out: &mut Out) {
        let keys: Vec<DocKey> = self.cluster.catalog.iter().map(|(key, _)| key.clone()).collect();
        for key in keys {
            if self.cluster.catalog.history_len(&key) > HISTORY_MAX
                && let Some(delta) = self.cluster.catalog.compact(&key)
            {
                self.write_delta(delta, out);
            }
        }
    }

    fn forget_tombstones(&mut self, out: &mut Out) {
        let wall = self.cluster.now.wall;
        let old = |key: &DocKey| {
            let deleted_at = self.cluster.catalog.get(key).and_then(|entry| entry.content().deleted_at);
            deleted_at.is_some_and(|at| wall.since(at) >= TOMBSTONE_KEPT)
                && !key.as_service().is_some_and(|name| self.cluster.has_kept_data(&name))
        };
        let keys: Vec<DocKey> =
            self.cluster.catalog.iter().map(|(key, _)| key).filter(|key| old(key)).cloned().collect();
        for key in keys {
            if let Some(forgotten) = self.cluster.catalog.forget(&key, wall) {
                let row = forgotten.row();
                self.document_forgotten(&key, row, out);
            }
        }
        for key in self.cluster.catalog.drop_oldest_forgotten() {
            out.remove(Table::Forgotten, key.as_bytes());
        }
    }
}

impl ClusterState {
    fn agrees(&self, key: &NodeKey, root: Version) -> bool {
        let in_reach = matches!(self.nodes.status(key).0, NodeStatus::Alive | NodeStatus::Suspect);
        in_reach && self.reports.catalog(key).is_some_and(|report| report.root == root)
    }
}
