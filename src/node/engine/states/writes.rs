//! How a version of a state becomes current. Pure.
//!
//! ```text
//! check the lock ─▶ stage in the catalog ─▶ wait for copies ─▶ commit in the ledger ─▶ record in the catalog
//! ```
//!
//! No version is current before other nodes have its blob, so a node may be lost at any point. If the write of a step
//! fails, its version is kept as *unsaved*, because the step's own files are removed with it. So is the version of a
//! tool that has applied changes without the lock while another client had it.
//!
//! Staging makes other nodes fetch the blob, and protects it from garbage collection. The commit checks the lock again,
//! and that no other write came first. The client gets its response after other nodes have the record.

use std::collections::BTreeSet;
use std::time::Duration;

use narun_core::ids::{BlobHash, StateName};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::time::Mono;
use narun_crdt::catalog::DocKey;
use narun_crdt::state::{Standing, StateContent, Version};
use narun_ledger_core::states::{StateChange, StateRow, StepAttempt};

use super::history::{discard_unsaved, record_version, unstage};
use super::{Asking, StateResponse, Write, in_conflict, no_such_state, unavailable};
use crate::ClusterState;
use crate::effect::Response;
use crate::mutation::Mutation;
use crate::out::Out;
use crate::states::StateRequests;

/// How many nodes have a version before its write is acknowledged. Two of them may fail at once.
const COPIES: usize = 3;

/// How long a write waits for its copies: a large state on a slow link.
const COPIED_WITHIN: Duration = Duration::from_secs(60);

/// How long a write waits for other nodes to store a document. That takes one round trip.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(15);

/// A write that waits for other nodes to fetch its blob.
#[derive(Debug)]
pub(super) struct Copying {
    name: StateName,
    version: Version,
    lock: Option<String>,
    step: Option<StepAttempt>,
    discards: BTreeSet<BlobHash>,
    pub(super) until: Mono,
}

/// Checks that `new` continues `current`. The tools check this too, but not if they have read an outdated version.
fn check_successor(name: &StateName, current: &StateContent, new: Option<&StateContent>) -> Result<(), Refusal> {
    let (text, verb) = match new {
        None if current.resources == Some(0) => return Ok(()),
        None => (format!("the state `{name}` may still describe resources, which would be left unmanaged"), "delete"),
        Some(new) if new.lineage != current.lineage => {
            (format!("the state `{name}` has the lineage `{}`, not `{}`", current.lineage, new.lineage), "push")
        }
        Some(new) if new.serial <= current.serial => {
            (format!("the state `{name}` has the serial {}, so {} is not newer", current.serial, new.serial), "push")
        }
        Some(_) => return Ok(()),
    };
    Err(Refusal::conflict(text).hint(format!("`narun state {verb} --force` overrides this check")))
}

impl StateRequests {
    /// `row` is `None` if the ledger did not respond. Returns `None` if the response follows later.
    pub(super) fn begin_write(
        &mut self,
        cluster: &ClusterState,
        id: u64,
        name: StateName,
        (write, step): (Write, Option<StepAttempt>),
        row: Option<&StateRow>,
        out: &mut Out,
    ) -> Result<Option<StateResponse>, Refusal> {
        let history = cluster.states.of.get(&name).cloned().unwrap_or_default();
        let last = row.map_or(0, |row| row.number).max(history.number);
        let current = history.versions.first().map(|version| &version.content);
        let Write { content, lock, force, is_from_tool, written_at, by } = write;
        let ignores_lock =
            is_from_tool && lock.is_none() && step.is_none() && row.is_some_and(|row| row.lock.is_some());
        let discards = match lock.is_none() && step.is_none() && !ignores_lock {
            true => history.discarded_by_push(&name, content.as_ref().map(|content| content.digest), force)?,
            false => BTreeSet::new(),
        };
        if row.is_some() && current.zip(content.as_ref()).is_some_and(|(current, new)| current.digest == new.digest) {
            self.finish_write(cluster, id, &name, (last, false), (discards, step), out);
            return Ok(None);
        }
        let objection = match row {
            None => Some(Err(unavailable())),
            // Only the ledger can tell whether a lock that it does not report has merely lapsed.
            Some(row)
                if row.lock.is_some()
                    && let Err(conflict) = row.check_writer(true, lock.as_deref(), step) =>
            {
                Some(in_conflict(&name, conflict, row.clone()))
            }
            Some(_) if content.is_none() && history.versions.is_empty() && history.unsaved.is_empty() => {
                Some(Err(no_such_state(&name)))
            }
            Some(_) if force => None,
            Some(_) => {
                let saved = if content.is_none() { cluster.check_saved(&name) } else { Ok(()) };
                let follows = current.map_or(Ok(()), |current| check_successor(&name, current, content.as_ref()));
                saved.and(follows).err().map(Err)
            }
        };
        let (number, author, at, job) =
            (last + 1, cluster.me, written_at.unwrap_or(cluster.now.wall), step.map(|step| step.job));
        match (content.map(|content| Version { number, content, author, by, at, job }), objection) {
            (Some(version), Some(objection)) if ignores_lock => {
                // An apply writes several times, and each version includes the earlier ones.
                let is_earlier = |it: &Version| it.job.is_none() && it.by == version.by;
                if !history.unsaved.iter().any(|it| is_earlier(it) && it.content.digest == version.content.digest) {
                    record_version(cluster, &name, version.clone(), Standing::Unsaved, out);
                    discard_unsaved(cluster, &name, is_earlier, out);
                }
                return objection.map(Some);
            }
            (Some(version), Some(objection)) => {
                return self.fail_write(cluster, &name, version, step, objection, out).map(Some);
            }
            (None, Some(objection)) => return objection.map(Some),
            (Some(version), None) => {
                record_version(cluster, &name, version.clone(), Standing::Staged, out);
                let until = cluster.now.mono + COPIED_WITHIN;
                self.copying.insert(id, Copying { name, version, lock, step, discards, until });
            }
            (None, None) => {
                let change = StateChange::Write { number, version: None, lock, step };
                self.ask_about_state(id, Asking::change(name, change, discards), out);
            }
        }
        Ok(None)
    }

    /// Commits the versions that have their copies, and fails those that have waited too long.
    pub(super) fn commit_copied_states(&mut self, cluster: &ClusterState, out: &mut Out) {
        for id in self.copying.keys().copied().collect::<Vec<_>>() {
            let (copying, wanted) = (&self.copying[&id], cluster.copies_wanted());
            let have = cluster.holders_of_version(&copying.version).iter().filter(|node| cluster.is_up(node)).count();
            let is_copied = have >= wanted || bug!(StateNotCopied);
            if !is_copied && cluster.now.mono < copying.until {
                continue;
            }
            let Some(Copying { name, version, lock, step, discards, .. }) = self.copying.remove(&id) else {
                continue;
            };
            if is_copied {
                let change =
                    StateChange::Write { number: version.number, version: Some(Box::new(version)), lock, step };
                self.ask_about_state(id, Asking::change(name, change, discards), out);
            } else {
                let text = format!("only {have} of {wanted} nodes have stored the state `{name}` in time");
                let refusal = Refusal::new(RefusalCode::TimedOut, text).hint("`narun status` shows their problems");
                let blob = version.content.blob;
                let failed = self.fail_write(cluster, &name, version, step, Err(refusal), out);
                unstage(cluster, &name, blob, out);
                // The next failure may concern the same history.
                return out.reply(id, failed.map(Response::States));
            }
        }
    }

    /// Responds to a write whose content is current. Discards the unsaved versions that it settles.
    pub(super) fn finish_write(
        &mut self,
        cluster: &ClusterState,
        id: u64,
        name: &StateName,
        (number, changed): (u64, bool),
        (mut discards, step): (BTreeSet<BlobHash>, Option<StepAttempt>),
        out: &mut Out,
    ) {
        let own = step.and_then(|step| self.unsaved_of.remove(&step.attempt));
        discards.extend(cluster.states.of.get(name).into_iter().flat_map(|history| history.saved(own)));
        discard_unsaved(cluster, name, |unsaved| discards.contains(&unsaved.content.blob), out);
        respond_when_stored(cluster, id, DocKey::state(name), StateResponse::Written { number, changed }, out);
    }

    /// Keeps the version if a step wrote it, and returns `objection`.
    pub(super) fn fail_write(
        &mut self,
        cluster: &ClusterState,
        name: &StateName,
        version: Version,
        step: Option<StepAttempt>,
        objection: Result<StateResponse, Refusal>,
        out: &mut Out,
    ) -> Result<StateResponse, Refusal> {
        let mut unsaved = cluster.states.of.get(name).into_iter().flat_map(|history| &history.unsaved);
        let is_repeated =
            unsaved.any(|known| known.job == version.job && known.content.digest == version.content.digest);
        if let Some(step) = step.filter(|_| !is_repeated) {
            let blob = version.content.blob;
            self.unsaved_of.retain(|_, blob| cluster.states.everywhere.contains(blob));
            let earlier = self.unsaved_of.insert(step.attempt, blob).filter(|earlier| *earlier != blob);
            record_version(cluster, name, version, Standing::Unsaved, out);
            discard_unsaved(cluster, name, |unsaved| Some(unsaved.content.blob) == earlier, out);
        }
        objection
    }
}

/// Responds once enough nodes have stored a document as it is now.
pub(super) fn respond_when_stored(
    cluster: &ClusterState,
    id: u64,
    key: DocKey,
    response: StateResponse,
    out: &mut Out,
) {
    let (copies, response) = (cluster.copies_wanted() as u32, Box::new(Response::States(response)));
    out.mutate(Mutation::ReplyWhenStored { request: id, key, copies, within: ACKNOWLEDGED_WITHIN, response });
}

impl ClusterState {
    /// [`COPIES`], or fewer if fewer members can store a copy now.
    fn copies_wanted(&self) -> usize {
        let members = self.nodes.members().values().filter(|member| member.role.carries_work());
        let has_space = |node| self.reports.facts(node).is_some_and(|facts| !facts.is_disk_full);
        members.filter(|member| self.is_up(&member.key) && has_space(&member.key)).count().clamp(1, COPIES)
    }
}
