//! Takes snapshots of this node's volumes. Pure.
//!
//! ```text
//! Waiting -> Before -> FirstPass -> Freezing -> LastPass -> Thawing -> After -> Finishing -> Uploading -> Copying
//!                          |    \-> Stopping -> LastPass -----------/
//!                          \-- consistency: none ------------------/
//! ```
//!
//! A failure up to `Thawing` continues at `After`, so that the instance is never left in the state that `before` made.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use narun_blobs_core::event::BlobEvent;
use narun_blobs_core::plan::Sweep;
use narun_core::ids::{InstanceId, RunId, ServiceName, VolumeId};
use narun_core::layout::Layout;
use narun_core::plan::{Probe, ProcessEvent};
use narun_core::release::Blob;
use narun_core::time::{Mono, Wall};
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::one_line;
use narun_crdt::snapshot::{Attempt, Cause, Content, Order, Snapshot, SnapshotId, State};
use narun_spec::backup::{Backup, Consistency, Targets};

use super::holding::Copied;
use super::task::{Event, FailedUpload, Part, Step, Task};
use super::{Snapshots, Source};
use crate::effect::Effect;
use crate::instances::launch::{Start, program_for};
use crate::out::Out;
use crate::{ClusterState, Engine};

/// The time limit of `before` and `after`. A dump of a large database takes this long.
const COMMAND_WITHIN: Duration = Duration::from_secs(3_600);

/// How much later than its time limit the keeper's response counts as lost.
const LOST_AFTER: Duration = Duration::from_secs(30);

/// How long `after` waits for an instance that the snapshot has stopped to be ready again.
const READY_WITHIN: Duration = Duration::from_secs(300);

/// How often the holders' progress is measured.
const MEASURED_EVERY: Duration = Duration::from_secs(5);

/// How long a finished attempt is reported, unless a problem depends on it. Clients poll for it.
const REPORTED_FOR: Duration = Duration::from_secs(3_600);

/// Maximum finished attempts in a node's record.
const FINISHED_MAX: usize = 500;

/// Maximum blobs of a snapshot on nodes, which its document lists: about 4 TiB of packs.
const BLOBS_MAX: usize = 32_000;

#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// In the order in which they start.
    open: Vec<Run>,
    finished: Vec<Attempt>,
}

#[derive(Debug)]
struct Run {
    report: Attempt,
    volumes: Vec<(VolumeId, Targets)>,
    is_full: bool,
    consistency: Consistency,
    freeze_limit: Duration,
    /// The commands that have yet to run.
    before: VecDeque<Vec<String>>,
    after: VecDeque<Vec<String>>,
    stage: Stage,
    /// The check that the keeper has yet to answer.
    asked: Option<RunId>,
    /// When the stage has taken too long, or must be looked at again.
    deadline: Option<Mono>,
    /// The snapshots with which data is shared.
    parents: Vec<SnapshotId>,
    /// The new blobs, of which only this attempt knows so far.
    made: Vec<Blob>,
    /// The instant that the snapshot shows.
    at: Wall,
    paused_at: Option<Mono>,
    paused: Duration,
    /// The first failure.
    error: Option<String>,
}

#[derive(Debug)]
enum Stage {
    Waiting,
    Before,
    FirstPass,
    Freezing,
    Stopping,
    LastPass,
    Thawing,
    After,
    Finishing,
    Uploading(Vec<Snapshot>),
    Copying(Vec<DocKey>, Copied),
    Over,
}

impl Run {
    fn id(&self) -> SnapshotId {
        self.report.id
    }

    fn instance(&self) -> &InstanceId {
        &self.report.instance
    }

    /// Whether the attempt uses the disk or the instance. One attempt at a time does.
    fn is_reading(&self) -> bool {
        !matches!(self.stage, Stage::Waiting | Stage::Uploading(_) | Stage::Copying(..) | Stage::Over)
    }

    fn is_frozen(&self) -> bool {
        self.consistency == Consistency::Freeze && self.paused_at.is_some()
    }

    fn enter(&mut self, stage: Stage) {
        (self.stage, self.asked, self.deadline) = (stage, None, None);
    }

    fn ask(&self, step: Step, out: &mut Out) {
        out.act(Effect::Snapshots(Task::Continue(self.id(), step)));
    }
}

impl Attempts {
    /// Takes over what the previous process has reported.
    pub(super) fn remember(&mut self, mut attempts: Vec<Attempt>) {
        for attempt in attempts.iter_mut().filter(|attempt| attempt.state.is_open()) {
            attempt.state = State::Failed("the node was restarted".to_owned());
        }
        self.finished = attempts;
    }

    pub(super) fn reported(&self) -> Vec<Attempt> {
        self.finished.iter().chain(self.open.iter().map(|run| &run.report)).cloned().collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Mono> {
        self.open.iter().filter_map(|run| run.deadline).min()
    }

    pub(super) fn has(&self, instance: &InstanceId) -> bool {
        self.open.iter().any(|run| run.instance() == instance)
    }

    /// Whether a snapshot is being taken, or shares its data with one that is.
    pub(super) fn uses(&self, id: SnapshotId) -> bool {
        self.open.iter().any(|run| run.id() == id || run.parents.contains(&id))
    }

    /// Drops the old attempts, except the last of each schedule that `is_scheduled`. Returns whether any are left.
    fn expire(&mut self, now: Wall, is_scheduled: impl Fn(&Attempt) -> bool) -> bool {
        self.finished.retain(|it| now.since(it.started) < REPORTED_FOR || is_scheduled(it));
        !self.finished.is_empty()
    }

    fn finish(&mut self, attempt: Attempt) {
        let is_slot = |it: &Attempt| matches!(it.cause, Cause::Slot(_));
        let is_covered = |old: &Attempt| old.volumes.iter().all(|name| attempt.volumes.contains(name));
        self.finished
            .retain(|old| !(is_slot(old) && is_slot(&attempt) && old.instance == attempt.instance && is_covered(old)));
        self.finished.push(attempt);
        self.finished.drain(..self.finished.len().saturating_sub(FINISHED_MAX));
    }
}

impl Snapshots {
    /// Removes an open attempt from the list while it is changed.
    fn take(&mut self, is_meant: impl Fn(&Run) -> bool) -> Option<(usize, Run)> {
        let at = self.attempts.open.iter().position(is_meant)?;
        Some((at, self.attempts.open.remove(at)))
    }
}

impl Engine {
    /// Starts a snapshot of volumes of one instance on this node, unless it was started before.
    pub(crate) fn take_snapshot(&mut self, id: SnapshotId, volumes: Vec<VolumeId>, cause: Cause, how: Consistency) {
        let consistency = Some(how.word().to_owned());
        self.accept(Order {
            id,
            volumes,
            to: Vec::new(),
            consistency,
            at: self.cluster.now.wall,
            cause,
            is_full: false,
        });
    }

    /// Queues an attempt. The volumes' settings are merged, because one pause serves them all.
    pub(super) fn accept(&mut self, Order { id, volumes, to, consistency, at: _, cause, is_full }: Order) {
        let Attempts { open, finished } = &self.snapshots.attempts;
        let is_known = open.iter().any(|it| it.id() == id) || finished.iter().any(|it| it.id == id);
        let Some(first) = volumes.first().filter(|_| !is_known && self.snapshots.with_id(id).next().is_none()) else {
            return;
        };
        let declared = |volume| self.cluster.backup_of(volume).filter(|_| !matches!(cause, Cause::Move(_)));
        let backups: Vec<Backup> = volumes.iter().map(|volume| declared(volume).cloned().unwrap_or_default()).collect();
        let commands = |of: fn(&Backup) -> &Vec<String>| {
            let mut seen = BTreeSet::new();
            backups.iter().map(of).filter(|words| !words.is_empty() && seen.insert(*words)).cloned().collect()
        };
        let given = consistency.as_deref().and_then(Consistency::from_word);
        let targets = |backup: &Backup| if to.is_empty() { backup.to.clone() } else { Targets::named(to.clone()) };
        let run = Run {
            report: Attempt {
                id,
                instance: first.instance.clone(),
                volumes: volumes.iter().map(|volume| volume.name.clone()).collect(),
                cause,
                started: self.cluster.now.wall,
                state: State::Waiting,
                read: 0,
            },
            is_full,
            consistency: given.or(backups.iter().map(|it| it.consistency).max()).unwrap_or(Consistency::Freeze),
            freeze_limit: Duration::from_secs(backups.iter().map(|it| it.freeze_max_seconds).max().unwrap_or(0).into()),
            before: commands(|backup| &backup.before),
            after: commands(|backup| &backup.after),
            volumes: volumes.iter().cloned().zip(backups.iter().map(targets)).collect(),
            stage: Stage::Waiting,
            asked: None,
            deadline: None,
            parents: Vec::new(),
            made: Vec::new(),
            at: self.cluster.now.wall,
            paused_at: None,
            paused: Duration::ZERO,
            error: None,
        };
        self.snapshots.attempts.open.push(run);
        self.snapshots.is_dirty = true;
    }

    /// Whether a snapshot needs a service's instances left alone: neither probed, nor started, nor replaced.
    pub(crate) fn is_paused_for_snapshot(&self, name: &ServiceName) -> bool {
        let pauses = |run: &Run| run.is_frozen() || !self.cluster.instances.is_active(name, run.instance().index);
        let mut runs = self.snapshots.attempts.open.iter();
        runs.any(|run| run.paused_at.is_some() && run.instance().service == *name && pauses(run))
            && self.cluster.services.get(name).is_some_and(|service| service.wants_instances())
    }

    /// Applies the keeper's response to an attempt. Returns any other event.
    pub(crate) fn apply_snapshot_process(&mut self, event: ProcessEvent, out: &mut Out) -> Option<ProcessEvent> {
        if matches!(event, ProcessEvent::KeeperLost) {
            // The next keeper may report before the attempts are settled.
            let waiting = self.snapshots.attempts.open.iter_mut().filter(|run| run.asked.is_some());
            waiting.for_each(|run| run.deadline = Some(self.cluster.now.mono));
        }
        let ProcessEvent::Checked { run: name, error } = &event else { return Some(event) };
        let Some((at, mut run)) = self.snapshots.take(|run| run.asked == Some(*name)) else { return Some(event) };
        (run.asked, run.deadline) = (None, None);
        match (&run.stage, error) {
            (Stage::Before, Some(error)) => self.fail(&mut run, &format!("`before` failed: {error}"), out),
            (Stage::After, Some(error)) => self.fail(&mut run, &format!("`after` failed: {error}"), out),
            (_, Some(error)) => self.fail(&mut run, error, out),
            (Stage::Freezing, None) => {
                self.begin_last_pass(&mut run, out);
                run.deadline = run.paused_at.map(|since| since + run.freeze_limit);
            }
            (Stage::Thawing, None) => self.resume(&mut run),
            (_, None) => {}
        }
        self.put_back(at, run, out);
        None
    }

    pub(crate) fn apply_snapshot_event(&mut self, event: Event, out: &mut Out) {
        let id = match &event {
            Event::Forgotten(result) => return self.snapshot_forgotten(result.as_ref().err(), out),
            Event::Progress(id, _) | Event::Stored(id, _) => *id,
            Event::Read(id, _) | Event::Written(id, _) | Event::Uploaded(id, _) => *id,
        };
        let Some((at, mut run)) = self.snapshots.take(|run| run.id() == id) else {
            if let Event::Stored(_, blob) = event {
                self.cluster.discard_blobs([blob], out);
            }
            return;
        };
        match (event, &mut run.stage) {
            (Event::Stored(_, blob), _) => {
                run.made.push(blob);
                return self.snapshots.attempts.open.insert(at, run);
            }
            (Event::Progress(_, read), _) => run.report.read = read,
            _ if run.error.is_some() => {}
            (Event::Read(_, Err(error)) | Event::Written(_, Err(error)), _) => self.fail(&mut run, &error, out),
            (Event::Read(..), Stage::FirstPass) => self.pause(&mut run, out),
            (Event::Read(..), Stage::LastPass) if run.consistency == Consistency::Stop => self.resume(&mut run),
            (Event::Read(..), Stage::LastPass) => {
                run.enter(Stage::Thawing);
                let name = self.expect_check(&mut run, Duration::ZERO);
                out.act(Effect::Snapshots(Task::Thaw { name, instance: run.instance().clone() }));
            }
            (Event::Written(_, Ok(contents)), Stage::Finishing) => self.written(&mut run, contents, out),
            (Event::Uploaded(_, failed), Stage::Uploading(snapshots)) => {
                let snapshots = std::mem::take(snapshots);
                self.uploaded(&mut run, snapshots, &failed, out);
            }
            _ => {}
        }
        self.put_back(at, run, out);
    }

    /// Advances the attempts that wait for time or for other parts of the engine.
    pub(super) fn settle_attempts(&mut self, out: &mut Out) {
        let ids: Vec<SnapshotId> = self.snapshots.attempts.open.iter().map(Run::id).collect();
        for id in ids {
            let Some((at, mut run)) = self.snapshots.take(|run| run.id() == id) else { continue };
            let before = std::mem::discriminant(&run.stage);
            self.advance(&mut run, out);
            if std::mem::discriminant(&run.stage) == before {
                self.snapshots.attempts.open.insert(at, run);
            } else {
                self.put_back(at, run, out);
            }
        }
    }

    /// Stops reporting old attempts.
    pub(super) fn expire_attempts(&mut self) {
        let is_scheduled = |it: &Attempt| {
            let is_its = |id: &VolumeId| id.instance == it.instance && self.cluster.backup_of(id).is_some();
            matches!(it.cause, Cause::Slot(_))
                && self.cluster.reports.volumes_on(&self.cluster.me).iter().any(|held| is_its(&held.id))
        };
        let scheduled = self.snapshots.attempts.finished.iter().filter(|it| is_scheduled(it)).map(|it| it.id);
        let scheduled: BTreeSet<SnapshotId> = scheduled.collect();
        if self.snapshots.attempts.expire(self.cluster.now.wall, |it| scheduled.contains(&it.id)) {
            self.snapshots.wake_at(self.cluster.now.mono + REPORTED_FOR);
        }
    }

    fn advance(&mut self, run: &mut Run, out: &mut Out) {
        let (now, instance) = (self.cluster.now.mono, run.instance().clone());
        let is_late = run.deadline.is_some_and(|deadline| deadline <= now);
        if let Some(why) = self.why_aborted(run) {
            return self.fail(run, why, out);
        }
        match &mut run.stage {
            _ if run.asked.is_some() && (is_late || !self.cluster.instances.is_known()) => {
                self.fail(run, "the keeper has not responded", out);
            }
            _ if run.asked.is_some() => {}
            Stage::Waiting => {
                let is_ahead = |other: &Run| {
                    other.is_reading() || (*other.instance() == instance && !matches!(other.stage, Stage::Waiting))
                };
                if self.cluster.may_change_snapshots() && !self.snapshots.attempts.open.iter().any(is_ahead) {
                    run.enter(Stage::Before);
                }
            }
            Stage::Before => {
                let command = run.before.pop_front();
                if !self.run_command(run, command, out) {
                    self.begin_first_pass(run, out);
                }
            }
            Stage::Stopping if !self.cluster.instances.is_active(&instance.service, instance.index) => {
                self.begin_last_pass(run, out);
            }
            Stage::LastPass if is_late => {
                let why = format!("the freeze took longer than `freezeMaxSeconds` ({} s)", run.freeze_limit.as_secs());
                self.fail(run, &why, out);
            }
            Stage::After if run.deadline.is_some() && !is_late && !self.cluster.is_ready_here(&instance) => {}
            Stage::After => {
                let command = run.after.pop_front();
                if self.run_command(run, command, out) {
                    return;
                }
                run.enter(if run.error.is_some() { Stage::Over } else { Stage::Finishing });
                if run.error.is_none() {
                    run.ask(Step::Finish, out);
                }
            }
            Stage::Copying(keys, copied) => match self.await_holders(keys, copied, is_late, out) {
                Some(result) => {
                    run.error = run.error.take().or(result.err());
                    run.enter(Stage::Over);
                }
                None if is_late => run.deadline = Some(now + MEASURED_EVERY),
                None => {}
            },
            _ => {}
        }
    }

    /// Why an attempt cannot continue.
    fn why_aborted(&self, run: &Run) -> Option<&'static str> {
        let is_here =
            |id: &VolumeId| self.cluster.reports.volumes_on(&self.cluster.me).iter().any(|held| held.id == *id);
        if let (Stage::Copying(..), Cause::Move(to)) = (&run.stage, run.report.cause) {
            // Its only holder may be the reason for which the move was given up.
            self.has_move_ended(run.instance(), &to).then_some("the move has ended")
        } else if !matches!(
            run.stage,
            Stage::Waiting | Stage::Before | Stage::FirstPass | Stage::Stopping | Stage::LastPass
        ) {
            None
        } else if self.cluster.is_ending {
            Some("the node is shutting down")
        } else if !run.volumes.iter().all(|(volume, _)| is_here(volume)) {
            Some("the volume is no longer on this node")
        } else {
            let is_replaced = !matches!(run.report.cause, Cause::Move(_)) && self.is_transferring(run.instance());
            is_replaced.then_some("the volume is being restored or moved")
        }
    }

    fn expect_check(&mut self, run: &mut Run, within: Duration) -> RunId {
        run.deadline = Some(self.cluster.now.mono + within + LOST_AFTER);
        *run.asked.insert(RunId(self.rng.random()))
    }

    /// Runs a command beside the instance. Returns false if there is no command, or no program to prepare.
    fn run_command(&mut self, run: &mut Run, command: Option<Vec<String>>, out: &mut Out) -> bool {
        let Some(command) = command else { return false };
        let (id, name) = (run.instance().clone(), self.expect_check(run, COMMAND_WITHIN));
        let running = self
            .cluster
            .services
            .get(&id.service)
            .and_then(|service| self.cluster.instances.running(service, id.index));
        let plan = running.and_then(|(beside, rev, ports)| {
            let (program, secrets) = (program_for(rev, &self.cluster.config)?, self.cluster.secrets.given(&rev.spec));
            let probe = Probe {
                run: beside,
                command,
                within_ms: COMMAND_WITHIN.as_secs() * 1_000,
                pid: None,
                silent_max_ms: None,
                is_logged: true,
                is_handed: false,
            };
            Some(Start { rev, program, id: &id, name, run: None, lease: None, secrets }.probe(
                &self.cluster.config,
                probe,
                ports,
            ))
        });
        plan.map(|plan| out.act(Effect::Check(Box::new(plan)))).is_some()
    }

    fn begin_first_pass(&mut self, run: &mut Run, out: &mut Out) {
        let layout = Layout::new(&self.cluster.config.data_dir);
        let part = |(volume, to): &(VolumeId, Targets)| {
            let bucket = to.buckets.first().filter(|_| !to.nodes).cloned();
            let parent = if run.is_full { None } else { self.parent(volume, bucket.as_ref()) };
            Part { volume: volume.clone(), folder: layout.volume(volume), bucket, parent }
        };
        let parts: Vec<Part> = run.volumes.iter().map(part).collect();
        run.parents = parts.iter().filter_map(|part| Some(part.parent.as_ref()?.snapshot.id)).collect();
        run.enter(Stage::FirstPass);
        out.act(Effect::Snapshots(Task::Open(run.id(), parts)));
    }

    /// The newest snapshot of a volume that is stored in `bucket`, or without one on a node that is up.
    fn parent(&self, volume: &VolumeId, bucket: Option<&ServiceName>) -> Option<Source> {
        let is_per_node = self.cluster.is_per_node(&volume.instance.service);
        let own =
            self.snapshots.complete().filter(|it| it.volume == *volume && (!is_per_node || it.node == self.cluster.me));
        let stored = |snapshot: &Arc<Snapshot>| {
            let mut source = self.snapshot_source(snapshot);
            source.buckets.retain(|name| Some(name) == bucket);
            source.holders.retain(|_| bucket.is_none());
            source.is_readable().then_some(source)
        };
        own.filter_map(stored).max_by_key(|source| source.snapshot.at)
    }

    fn pause(&mut self, run: &mut Run, out: &mut Out) {
        let instance = run.instance().clone();
        run.at = self.cluster.now.wall;
        match run.consistency {
            Consistency::None => return run.enter(Stage::After),
            Consistency::Freeze => {
                run.enter(Stage::Freezing);
                self.cluster.instances.forget_probes(&instance);
                let limit = run.freeze_limit;
                let name = self.expect_check(run, limit);
                out.act(Effect::Snapshots(Task::Freeze { name, instance, limit }));
            }
            Consistency::Stop => {
                run.enter(Stage::Stopping);
                if self.cluster.instances.is_active(&instance.service, instance.index) {
                    self.cluster.instances.restart(&instance, self.cluster.now.mono, out);
                    self.dirty.services.insert(instance.service);
                }
            }
        }
        run.paused_at = Some(self.cluster.now.mono);
    }

    fn begin_last_pass(&mut self, run: &mut Run, out: &mut Out) {
        run.at = self.cluster.now.wall;
        run.enter(Stage::LastPass);
        run.ask(Step::LastPass, out);
    }

    /// Hands the instance back to its supervisor.
    fn resume(&mut self, run: &mut Run) {
        run.enter(Stage::After);
        let Some(since) = run.paused_at.take() else { return };
        run.paused = self.cluster.now.mono.since(since);
        let name = &run.instance().service;
        self.dirty.services.insert(name.clone());
        let restarts = run.consistency == Consistency::Stop && self.cluster.instances.has(name);
        run.deadline = (restarts && !run.after.is_empty()).then(|| self.cluster.now.mono + READY_WITHIN);
    }

    fn fail(&mut self, run: &mut Run, error: &str, out: &mut Out) {
        run.error.get_or_insert_with(|| one_line(error));
        if run.is_frozen() {
            out.act(Effect::Snapshots(Task::Thaw { name: RunId(self.rng.random()), instance: run.instance().clone() }));
        }
        out.act(Effect::Snapshots(Task::Close(run.id())));
        match run.stage {
            Stage::Waiting | Stage::Finishing | Stage::Uploading(_) | Stage::Copying(..) => run.enter(Stage::Over),
            _ => self.resume(run),
        }
    }

    fn written(&mut self, run: &mut Run, contents: Vec<Content>, out: &mut Out) {
        if contents.iter().any(|content| content.blobs.len() > BLOBS_MAX) {
            return self.fail(run, "the volume is too large for snapshots on nodes; use a backup target", out);
        }
        let snapshot = |((volume, to), content): (&(VolumeId, Targets), Content)| Snapshot {
            id: run.id(),
            volume: volume.clone(),
            node: self.cluster.me,
            node_name: self.cluster.config.name.to_string(),
            at: run.at,
            cause: run.report.cause,
            on_nodes: to.nodes,
            buckets: to.buckets.clone(),
            content,
            paused_ms: u64::try_from(run.paused.as_millis()).unwrap_or(u64::MAX),
            is_unpaused: run.consistency == Consistency::None,
        };
        let snapshots: Vec<Snapshot> = run.volumes.iter().zip(contents).map(snapshot).collect();
        let needed: BTreeSet<_> = snapshots.iter().flat_map(|it| &it.content.blobs).map(|blob| blob.hash).collect();
        for blob in run.made.extract_if(.., |blob| needed.contains(&blob.hash)) {
            self.apply_blob(BlobEvent::Uploaded(blob.hash, blob.size));
        }
        if snapshots.iter().all(|it| it.buckets.is_empty()) {
            return self.uploaded(run, snapshots, &[], out);
        }
        // The holders fetch during the upload. A document lists only the buckets that have the snapshot.
        for snapshot in snapshots.iter().filter(|it| it.on_nodes) {
            self.write_snapshot(&Snapshot { buckets: Vec::new(), ..snapshot.clone() }, out);
        }
        run.ask(Step::Upload(snapshots.clone()), out);
        run.enter(Stage::Uploading(snapshots));
    }

    /// A snapshot that some target lacks is kept in the others, but its attempt has failed.
    fn uploaded(&mut self, run: &mut Run, snapshots: Vec<Snapshot>, failed: &[FailedUpload], out: &mut Out) {
        out.act(Effect::Snapshots(Task::Close(run.id())));
        run.error = failed.first().map(|it| one_line(&format!("cannot store it in `{}`: {}", it.bucket, it.error)));
        let mut keys = Vec::new();
        for mut snapshot in snapshots {
            let has_failed = |name: &_| failed.iter().any(|it| it.volume == snapshot.volume && it.bucket == *name);
            snapshot.buckets.retain(|name| !has_failed(name));
            if snapshot.on_nodes || !snapshot.buckets.is_empty() {
                keys.push(self.write_snapshot(&snapshot, out));
            }
        }
        run.enter(Stage::Copying(keys, Copied::new(self.cluster.now.mono)));
        run.deadline = Some(self.cluster.now.mono + MEASURED_EVERY);
    }

    /// Returns a changed attempt to the list, or reports its end.
    fn put_back(&mut self, at: usize, mut run: Run, out: &mut Out) {
        self.snapshots.is_dirty = true;
        run.report.state = match run.stage {
            Stage::Waiting => State::Waiting,
            Stage::Uploading(_) | Stage::Copying(..) => State::Copying,
            Stage::Over => run.error.take().map_or(State::Complete, State::Failed),
            _ => State::Reading,
        };
        if run.report.state.is_open() {
            return self.snapshots.attempts.open.insert(at, run);
        }
        self.cluster.discard_blobs(run.made, out);
        self.checkup.hurry(self.cluster.now.mono);
        self.snapshots.attempts.finish(run.report);
    }
}

impl ClusterState {
    fn is_ready_here(&self, instance: &InstanceId) -> bool {
        let report = self.reports.report(&instance.service, &self.me);
        report.is_some_and(|report| report.instances.iter().any(|one| one.index == instance.index && one.ready))
    }

    /// Removes blobs that the shell has written in vain, unless the store had them before.
    fn discard_blobs(&self, blobs: impl IntoIterator<Item = Blob>, out: &mut Out) {
        let unknown = blobs.into_iter().filter(|blob| !self.copies.holds(&blob.hash));
        out.act_all(unknown.map(|blob| Effect::Sweep(blob.hash, Sweep::Blob)));
    }
}
