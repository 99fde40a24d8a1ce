//! Indexes derived from the workflow runs, so that nothing has to scan all of them. Pure.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{BlobHash, WorkflowName, WorkflowRunId};
use narun_spec::workflow::recipe::Archive;

use super::watch::Watch;
use crate::job::JobBlob;
use crate::time::LedgerTime;
use crate::workflow_run::{WorkflowRun, WorkflowRunStep};

/// Indexes derived from the workflow runs.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct WorkflowRunIndex {
    pub(super) requests: BTreeMap<[u8; 16], WorkflowRunId>,
    /// Runs by sequence number.
    pub(super) numbers: BTreeMap<u64, WorkflowRunId>,
    /// The sequence numbers of each workflow's runs.
    pub(super) of_workflows: BTreeMap<WorkflowName, BTreeSet<u64>>,
    /// Unfinished runs, by the log index of their last change.
    pub(super) open: BTreeSet<(u64, WorkflowRunId)>,
    /// Finished runs, in the order in which they finished.
    pub(super) ended: BTreeSet<(u64, WorkflowRunId)>,
    pub(super) expiring: BTreeSet<(LedgerTime, WorkflowRunId)>,
    /// The size of each run and the total, in bytes, so that the end of one step does not scan a thousand steps.
    pub(super) sums: BTreeMap<WorkflowRunId, Sums>,
    pub(super) len: usize,
    /// The log index of the last change to any run.
    pub(super) changed: u64,
    /// The archives of all steps, each with the number of steps that produced it.
    pub(super) archives: BTreeMap<BlobHash, (Archive, usize)>,
    /// When each blob entered or left `archives`.
    pub(super) archive_changes: Watch<BlobHash>,
    /// Finished runs with archives, in the order in which they finished.
    pub(super) archived: BTreeSet<(u64, WorkflowRunId)>,
}

/// The size of a run, in bytes.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(super) struct Sums {
    pub(super) all: usize,
    pub(super) outputs: usize,
}

impl Sums {
    pub(super) fn of_step(step: &WorkflowRunStep) -> Self {
        Self { all: step.len(), outputs: step.outputs_len() }
    }
}

impl WorkflowRunIndex {
    pub(super) fn add(&mut self, workflow_run: &WorkflowRun) {
        self.requests.insert(workflow_run.new.request, workflow_run.new.id);
        self.numbers.insert(workflow_run.number, workflow_run.new.id);
        self.of_workflows.entry(workflow_run.new.workflow.clone()).or_default().insert(workflow_run.number);
        self.enter(workflow_run);
        self.weigh(workflow_run);
        self.keep_archives(workflow_run.changed, &[], &workflow_run.archives().collect::<Vec<_>>());
    }

    /// Recomputes the size of a run.
    pub(super) fn weigh(&mut self, workflow_run: &WorkflowRun) {
        let outputs = workflow_run.steps.iter().map(WorkflowRunStep::outputs_len).sum();
        self.put_sums(&workflow_run.new.id, Some(Sums { all: workflow_run.len(), outputs }));
    }

    pub(super) fn put_sums(&mut self, id: &WorkflowRunId, sums: Option<Sums>) {
        let before = match sums {
            Some(sums) => self.sums.insert(*id, sums),
            None => self.sums.remove(id),
        };
        self.len += sums.unwrap_or_default().all;
        self.len -= before.unwrap_or_default().all;
    }

    /// Records that a run's archives changed at log index `at`.
    pub(super) fn keep_archives(&mut self, at: u64, before: &[Archive], after: &[Archive]) {
        if before == after {
            return;
        }
        for archive in after {
            let (_, count) = self.archives.entry(archive.hash).or_insert_with(|| {
                self.archive_changes.note(at, &archive.hash, true);
                (*archive, 0)
            });
            *count += 1;
        }
        for archive in before {
            if let Some((_, count)) = self.archives.get_mut(&archive.hash) {
                *count -= 1;
                if *count == 0 {
                    self.archives.remove(&archive.hash);
                    self.archive_changes.note(at, &archive.hash, false);
                }
            }
        }
    }

    /// The blob of an archive that some step has produced.
    pub(super) fn archive(&self, hash: &BlobHash) -> Option<JobBlob> {
        let (Archive { hash, size, author }, _) = *self.archives.get(hash)?;
        Some(JobBlob { hash, size, author })
    }

    pub(super) fn enter(&mut self, workflow_run: &WorkflowRun) {
        let of = if workflow_run.end.is_some() { &mut self.ended } else { &mut self.open };
        of.insert((workflow_run.changed, workflow_run.new.id));
        self.expiring.extend(
            workflow_run.expires.into_iter().chain(workflow_run.archives_until).map(|due| (due, workflow_run.new.id)),
        );
        if workflow_run.archives_until.is_some() {
            self.archived.insert((workflow_run.changed, workflow_run.new.id));
        }
        self.changed = self.changed.max(workflow_run.changed);
    }

    pub(super) fn leave(&mut self, workflow_run: &WorkflowRun) {
        let of = if workflow_run.end.is_some() { &mut self.ended } else { &mut self.open };
        of.remove(&(workflow_run.changed, workflow_run.new.id));
        for due in workflow_run.expires.into_iter().chain(workflow_run.archives_until) {
            self.expiring.remove(&(due, workflow_run.new.id));
        }
        self.archived.remove(&(workflow_run.changed, workflow_run.new.id));
    }
}
