//! Takes snapshots of this node's volumes. Pure.
//!
//! ```text
//! Waiting -> Before -> FirstPass -> Freezing -> LastPass -> Thawing -> After -> Finishing -> Uploading -> Copying
//!                          |    \-> Stopping -> LastPass -----------/
//!                          \-- consistency: none ------------------/
//! ```
//!
//! A failure up to `Thawing` continues at `After`, so that the instance is never left in the state that `before` made.
//! `storing` has the stages from `Uploading` on.

mod storing;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use narun_blobs_core::plan::Sweep;
use narun_core::feature::Feature;
use narun_core::ids::{ClusterId, InstanceId, RunId, ServiceName, TargetName, VolumeId};
use narun_core::layout::Layout;
use narun_core::plan::{Probe, ProcessEvent};
use narun_core::release::Blob;
use narun_core::time::{Mono, Wall};
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::one_line;
use narun_crdt::snapshot::{Attempt, Cause, Order, Snapshot, SnapshotId, State, series};
use narun_spec::backup::{Backup, Consistency, Targets};

use self::storing::Uploads;
use super::holding::Copied;
use super::task::{Event, Part, Step, Task};
use super::{Snapshots, Source};
use crate::ClusterState;
use crate::effect::Effect;
use crate::instances::launch::{Start, program_for};
use crate::mutation::Mutation;
use crate::out::Out;

/// The time limit of `before` and `after`. A dump of a large database takes this long.
const COMMAND_WITHIN: Duration = Duration::from_secs(3_600);

/// How much later than its time limit the keeper's response counts as lost.
const LOST_AFTER: Duration = Duration::from_secs(30);

/// How long `after` waits for an instance that the snapshot has stopped to be ready again.
const READY_WITHIN: Duration = Duration::from_secs(300);

/// Maximum attempts that use the disk at once.
const READERS_MAX: usize = 4;

/// How long an attempt without progress counts among those. One that hangs must not keep others waiting.
const BUSY_FOR: Duration = Duration::from_secs(10);

/// How long a finished attempt is reported, unless a problem depends on it. Clients poll for it.
const REPORTED_FOR: Duration = Duration::from_secs(3_600);

/// Maximum finished attempts in a node's record.
const FINISHED_MAX: usize = 500;

#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// In the order in which they start.
    open: Vec<SnapshotRun>,
    finished: Vec<Attempt>,
    /// The buckets whose last use has failed.
    failing: BTreeSet<TargetName>,
}

#[derive(Debug)]
struct SnapshotRun {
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
    /// The cluster of its series.
    owner: Option<ClusterId>,
    /// The new blobs, of which only this attempt knows so far.
    made: Vec<Blob>,
    /// The instant that the snapshot shows.
    at: Wall,
    /// The instances that are paused, and those of them that have yet to be frozen or thawed.
    writers: Vec<InstanceId>,
    remaining: Vec<InstanceId>,
    paused_at: Option<Mono>,
    paused: Duration,
    /// Until when the attempt counts as using the disk.
    busy_until: Mono,
    /// The buckets to which a first pass has written, or is writing.
    tried: BTreeSet<TargetName>,
    /// Whether a failed first pass can be repeated with another bucket.
    has_alternative: bool,
    /// All of `before` and `after`, for such a repetition.
    hooks: [VecDeque<Vec<String>>; 2],
    uploads: Uploads,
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
    Uploading,
    Copying(Vec<DocKey>, Copied),
    /// The other targets have the snapshot, and the remaining buckets delay nothing.
    Straggling,
    Over,
}

impl SnapshotRun {
    fn id(&self) -> SnapshotId {
        self.report.id
    }

    fn instance(&self) -> &InstanceId {
        &self.report.instance
    }

    /// Whether the attempt uses the disk or the instance.
    fn is_reading(&self) -> bool {
        !matches!(self.stage, Stage::Waiting | Stage::Uploading | Stage::Copying(..) | Stage::Straggling | Stage::Over)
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

    /// Whether a new attempt for an instance would wait for an earlier one.
    pub(super) fn has(&self, instance: &InstanceId) -> bool {
        self.open.iter().any(|run| run.instance() == instance && !matches!(run.stage, Stage::Straggling))
    }

    /// Whether an open attempt takes a slot of a volume.
    pub(super) fn has_slot(&self, volume: &VolumeId, slot: Wall) -> bool {
        let mut of_slot = self.open.iter().filter(|run| run.report.cause == Cause::Slot(slot));
        of_slot.any(|run| run.volumes.iter().any(|(id, _)| id == volume))
    }

    pub(super) fn is_uploading(&self, id: SnapshotId) -> bool {
        self.open.iter().any(|run| run.id() == id && !run.uploads.pending.is_empty())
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
    fn take(&mut self, is_meant: impl Fn(&SnapshotRun) -> bool) -> Option<(usize, SnapshotRun)> {
        let at = self.attempts.open.iter().position(is_meant)?;
        Some((at, self.attempts.open.remove(at)))
    }
}

impl Snapshots {
    /// Queues an attempt. The volumes' settings are merged, because one pause serves them all.
    pub(crate) fn accept(
        &mut self,
        cluster: &ClusterState,
        Order { id, volumes, to, consistency, at: _, cause, is_full }: Order,
    ) {
        let Attempts { open, finished, failing: _ } = &self.attempts;
        let is_known = open.iter().any(|it| it.id() == id) || finished.iter().any(|it| it.id == id);
        let Some(first) = volumes.first().filter(|_| !is_known && cluster.snapshots.with_id(id).next().is_none())
        else {
            return;
        };
        let declared = |volume| cluster.backup_of(volume).filter(|_| !matches!(cause, Cause::Move(_)));
        let backups: Vec<Backup> = volumes.iter().map(|volume| declared(volume).cloned().unwrap_or_default()).collect();
        let commands = |of: fn(&Backup) -> &Vec<String>| {
            let mut seen = BTreeSet::new();
            backups.iter().map(of).filter(|words| !words.is_empty() && seen.insert(*words)).cloned().collect()
        };
        let given = consistency.as_deref().and_then(Consistency::from_word);
        let targets = |backup: &Backup| if to.is_empty() { backup.to.clone() } else { Targets::named(to.clone()) };
        let mut run = SnapshotRun {
            report: Attempt {
                id,
                instance: first.instance.clone(),
                volumes: volumes.iter().map(|volume| volume.name.clone()).collect(),
                cause,
                started: cluster.now.wall,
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
            owner: None,
            made: Vec::new(),
            at: cluster.now.wall,
            writers: Vec::new(),
            remaining: Vec::new(),
            paused_at: None,
            paused: Duration::ZERO,
            busy_until: cluster.now.mono,
            tried: BTreeSet::new(),
            has_alternative: false,
            hooks: [commands(|backup| &backup.before), commands(|backup| &backup.after)],
            uploads: Uploads::default(),
            error: None,
        };
        if matches!(cause, Cause::Slot(_)) {
            run.skip_busy_buckets(open);
        }
        self.attempts.open.push(run);
        self.is_dirty = true;
    }

    /// Whether a snapshot needs a service's instances left alone: neither probed, nor started, nor replaced.
    pub(crate) fn is_paused_for_snapshot(&self, cluster: &ClusterState, name: &ServiceName) -> bool {
        let pauses = |run: &SnapshotRun| run.is_frozen() || !cluster.instances.is_active(name, run.instance().index);
        let mut runs = self.attempts.open.iter();
        let is_paused = runs.any(|run| run.paused_at.is_some() && run.instance().service == *name && pauses(run));
        (is_paused || self.pauses_sharer(cluster, name) == Some(Consistency::Freeze))
            && cluster.services.get(name).is_some_and(|service| service.wants_instances())
    }

    /// How a snapshot is keeping a part from writing to its app's shared volumes.
    pub(crate) fn pauses_sharer(&self, cluster: &ClusterState, name: &ServiceName) -> Option<Consistency> {
        let mut paused = self.attempts.open.iter().filter(|run| run.paused_at.is_some()).peekable();
        paused.peek()?;
        let service = cluster.services.get(name)?;
        let writes = service.current.spec.shared_volumes.iter().any(|volume| !volume.is_read_only);
        let owner = cluster.owner_for(service).filter(|_| writes).map(|owner| &owner.name);
        let is_its = |run: &&SnapshotRun| {
            let of = &run.instance().service;
            Some(of) == owner || (of != name && run.writers.iter().any(|writer| writer.service == *name))
        };
        paused.find(is_its).map(|run| run.consistency)
    }

    /// Applies the keeper's response to an attempt. Returns any other event.
    pub(crate) fn apply_snapshot_process(
        &mut self,
        cluster: &ClusterState,
        event: ProcessEvent,
        out: &mut Out,
    ) -> Option<ProcessEvent> {
        if matches!(event, ProcessEvent::KeeperLost) {
            // The next keeper may report before the attempts are settled.
            let waiting = self.attempts.open.iter_mut().filter(|run| run.asked.is_some());
            waiting.for_each(|run| run.deadline = Some(cluster.now.mono));
        }
        let ProcessEvent::Checked { run: name, error } = &event else { return Some(event) };
        let Some((at, mut run)) = self.take(|run| run.asked == Some(*name)) else { return Some(event) };
        (run.asked, run.deadline) = (None, None);
        match (&run.stage, error) {
            (Stage::Before, Some(error)) => fail(cluster, &mut run, &format!("`before` failed: {error}"), out),
            (Stage::After, Some(error)) => fail(cluster, &mut run, &format!("`after` failed: {error}"), out),
            (_, Some(error)) => fail(cluster, &mut run, error, out),
            (Stage::Freezing | Stage::Thawing, None) if !run.remaining.is_empty() => ask_keeper(cluster, &mut run, out),
            (Stage::Freezing, None) => {
                begin_last_pass(cluster, &mut run, out);
                run.deadline = run.paused_at.map(|since| since + run.freeze_limit);
            }
            (Stage::Thawing, None) => resume(cluster, &mut run, out),
            (_, None) => {}
        }
        self.put_back(cluster, at, run, out);
        None
    }

    pub(crate) fn apply_snapshot_event(&mut self, cluster: &ClusterState, event: Event, out: &mut Out) {
        let id = match &event {
            Event::Forgotten(bucket, result) => {
                return self.snapshots_forgotten(cluster, bucket, result.as_ref().err(), out);
            }
            Event::Checked(bucket, result) => return self.bucket_checked(cluster, bucket, result.as_ref()),
            Event::Scrubbed => return self.scrubbed(),
            Event::Progress(id, _) | Event::Stored(id, _) => *id,
            Event::Read(id, _) | Event::Written(id, _) | Event::Uploaded(id, ..) => *id,
        };
        let Some((at, mut run)) = self.take(|run| run.id() == id) else {
            if let Event::Stored(_, blob) = event {
                cluster.discard_blobs([blob], out);
            }
            return;
        };
        match (event, &mut run.stage) {
            (Event::Stored(_, blob), _) => {
                run.made.push(blob);
                return self.attempts.open.insert(at, run);
            }
            (Event::Progress(_, read), _) => run.report.read = read,
            (Event::Uploaded(_, bucket, failed), _) => {
                self.attempts.failing.retain(|other| *other != bucket);
                self.attempts.failing.extend((!failed.is_empty()).then(|| bucket.clone()));
                run.uploaded(cluster, &bucket, &failed, out);
                self.holders_changed(&mut out.dirty);
            }
            _ if run.error.is_some() => {}
            // The first bucket gets another chance when the others have the snapshot.
            (Event::Read(_, Err(_)), Stage::FirstPass) if run.has_alternative => {
                self.attempts.failing.extend(run.tried.iter().cloned());
                begin_first_pass(cluster, &mut run, &self.attempts.failing, out);
            }
            // A change that fills no pack is first written at the end.
            (Event::Written(_, Err(_)), Stage::Finishing) if run.has_alternative => {
                self.attempts.failing.extend(run.tried.iter().cloned());
                [run.before, run.after] = run.hooks.clone();
                run.enter(Stage::Before);
            }
            (Event::Read(_, Err(error)) | Event::Written(_, Err(error)), _) => {
                self.attempts.failing.extend(run.tried.iter().filter(|_| run.has_alternative).cloned());
                fail(cluster, &mut run, &error.to_string(), out);
            }
            (Event::Read(..), Stage::FirstPass) => pause(cluster, &mut run, out),
            (Event::Read(..), Stage::LastPass) if run.consistency == Consistency::Stop => {
                resume(cluster, &mut run, out);
            }
            (Event::Read(..), Stage::LastPass) => {
                run.enter(Stage::Thawing);
                run.remaining.clone_from(&run.writers);
                ask_keeper(cluster, &mut run, out);
            }
            (Event::Written(_, Ok(contents)), Stage::Finishing) => run.written(cluster, contents, out),
            _ => {}
        }
        self.put_back(cluster, at, run, out);
    }

    /// Advances the attempts that wait for time or for other parts of the engine.
    pub(super) fn settle_attempts(&mut self, cluster: &ClusterState, out: &mut Out) {
        let ids: Vec<SnapshotId> = self.attempts.open.iter().map(SnapshotRun::id).collect();
        for id in ids {
            let Some((at, mut run)) = self.take(|run| run.id() == id) else { continue };
            let before = std::mem::discriminant(&run.stage);
            self.advance(cluster, &mut run, out);
            if std::mem::discriminant(&run.stage) == before {
                self.attempts.open.insert(at, run);
            } else {
                self.put_back(cluster, at, run, out);
            }
        }
    }

    /// Stops reporting old attempts.
    pub(super) fn expire_attempts(&mut self, cluster: &ClusterState) {
        let is_scheduled = |it: &Attempt| {
            let is_its = |id: &VolumeId| id.instance == it.instance && cluster.backup_of(id).is_some();
            matches!(it.cause, Cause::Slot(_))
                && cluster.reports.volumes_on(&cluster.me).iter().any(|held| is_its(&held.id))
        };
        let scheduled = self.attempts.finished.iter().filter(|it| is_scheduled(it)).map(|it| it.id);
        let scheduled: BTreeSet<SnapshotId> = scheduled.collect();
        if self.attempts.expire(cluster.now.wall, |it| scheduled.contains(&it.id)) {
            self.wake_at(cluster.now.mono + REPORTED_FOR);
        }
    }

    fn advance(&mut self, cluster: &ClusterState, run: &mut SnapshotRun, out: &mut Out) {
        let (now, instance) = (cluster.now.mono, run.instance().clone());
        let is_late = run.deadline.is_some_and(|deadline| deadline <= now);
        if let Some(why) = cluster.why_aborted(run) {
            return fail(cluster, run, why, out);
        }
        match &mut run.stage {
            _ if run.asked.is_some() && (is_late || !cluster.instances.is_known()) => {
                fail(cluster, run, "the keeper has not responded", out);
            }
            _ if run.asked.is_some() => {}
            Stage::Waiting => {
                let others = self.attempts.open.iter();
                let is_ahead = |it: &SnapshotRun| {
                    *it.instance() == instance && !matches!(it.stage, Stage::Waiting | Stage::Straggling)
                };
                let busy: Vec<Mono> = others
                    .clone()
                    .filter(|it| it.is_reading())
                    .map(|it| it.busy_until)
                    .filter(|at| *at > now)
                    .collect();
                run.deadline = busy.iter().min().copied().filter(|_| busy.len() >= READERS_MAX);
                // A move pauses nothing by itself, and may have stopped the instance.
                let is_move = matches!(run.report.cause, Cause::Move(_));
                if cluster.may_change_snapshots()
                    && (is_move || (run.deadline.is_none() && !others.clone().any(is_ahead)))
                {
                    run.enter(Stage::Before);
                }
            }
            Stage::Before => {
                let command = run.before.pop_front();
                if !run_command(cluster, run, command, out) {
                    begin_first_pass(cluster, run, &self.attempts.failing, out);
                }
            }
            Stage::Stopping
                if !cluster.instances.is_active(&instance.service, instance.index)
                    && cluster.writing_here(&instance.service).is_empty() =>
            {
                begin_last_pass(cluster, run, out);
            }
            Stage::LastPass if is_late => {
                let why = format!("the freeze took longer than `freezeMaxSeconds` ({} s)", run.freeze_limit.as_secs());
                fail(cluster, run, &why, out);
            }
            Stage::After if run.deadline.is_some() && !is_late && !cluster.is_ready_here(&instance) => {}
            Stage::After => {
                let command = run.after.pop_front();
                if run_command(cluster, run, command, out) {
                    return;
                }
                run.enter(if run.error.is_some() { Stage::Over } else { Stage::Finishing });
                if run.error.is_none() {
                    run.ask(Step::Finish, out);
                }
            }
            Stage::Uploading | Stage::Copying(..) => run.advance_copies(cluster, is_late, out),
            _ => {}
        }
    }

    /// Returns a changed attempt to the list, or reports its end.
    fn put_back(&mut self, cluster: &ClusterState, at: usize, mut run: SnapshotRun, out: &mut Out) {
        self.is_dirty = true;
        run.busy_until = cluster.now.mono + BUSY_FOR;
        run.report.state = match run.stage {
            Stage::Waiting => State::Waiting,
            Stage::Uploading | Stage::Copying(..) | Stage::Straggling => State::Copying,
            Stage::Over => run.error.take().or(run.uploads.error.take()).map_or(State::Complete, State::Failed),
            _ => State::Reading,
        };
        if run.report.state.is_open() {
            return self.attempts.open.insert(at, run);
        }
        cluster.discard_blobs(run.made, out);
        out.dirty.check_problems_by(cluster.now.mono);
        self.attempts.finish(run.report);
    }
}

fn expect_check(cluster: &ClusterState, run: &mut SnapshotRun, within: Duration, out: &mut Out) -> RunId {
    run.deadline = Some(cluster.now.mono + within + LOST_AFTER);
    *run.asked.insert(RunId(out.rng.random()))
}

/// Runs a command beside the instance. Returns false if there is no command, or no program to prepare.
fn run_command(cluster: &ClusterState, run: &mut SnapshotRun, command: Option<Vec<String>>, out: &mut Out) -> bool {
    let Some(command) = command else { return false };
    let name = expect_check(cluster, run, COMMAND_WITHIN, out);
    let mut candidates = cluster.writing_here(&run.instance().service).into_iter().chain([run.instance().clone()]);
    let running =
        candidates.find_map(|id| Some((cluster.instances.running(cluster.services.get(&id.service)?, id.index)?, id)));
    let plan = running.and_then(|((beside, rev, ports), id)| {
        let (program, secrets) = (program_for(rev, &cluster.config)?, cluster.secrets.given(rev));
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
            &cluster.config,
            probe,
            ports,
        ))
    });
    plan.map(|plan| out.act(Effect::Check(Box::new(plan)))).is_some()
}

/// A snapshot that is not stored on nodes is written to one of its buckets, from which the others copy it.
fn begin_first_pass(cluster: &ClusterState, run: &mut SnapshotRun, failing: &BTreeSet<TargetName>, out: &mut Out) {
    let layout = Layout::new(&cluster.config.data_dir);
    run.owner = cluster.series_owner();
    let part = |(volume, to): &(VolumeId, Targets)| {
        let buckets = to.buckets.iter().filter(|_| !to.nodes);
        let bucket = buckets.clone().min_by_key(|it| (run.tried.contains(it), failing.contains(it))).cloned();
        let has_alternative = buckets.filter(|it| !run.tried.contains(it)).count() > 1;
        let parent = if run.is_full { None } else { cluster.parent(volume, bucket.as_ref(), run.owner) };
        let series = series(volume, run.owner);
        Part { volume: volume.clone(), folder: layout.volume(volume), bucket, series, has_alternative, parent }
    };
    let parts: Vec<Part> = run.volumes.iter().map(part).collect();
    run.tried.extend(parts.iter().filter_map(|part| part.bucket.clone()));
    run.has_alternative = parts.iter().any(|part| part.has_alternative);
    run.parents = parts.iter().filter_map(|part| Some(part.parent.as_ref()?.snapshot.id)).collect();
    run.enter(Stage::FirstPass);
    out.act(Effect::Snapshots(Task::Open(run.id(), parts)));
}

/// Freezes or thaws the next of the remaining instances.
fn ask_keeper(cluster: &ClusterState, run: &mut SnapshotRun, out: &mut Out) {
    let (Some(instance), limit) = (run.remaining.pop(), run.freeze_limit) else { return };
    let task = match run.stage {
        Stage::Freezing => {
            out.mutate(Mutation::ForgetProbes(instance.clone()));
            Task::Freeze { name: expect_check(cluster, run, limit, out), instance, limit }
        }
        _ => Task::Thaw { name: expect_check(cluster, run, Duration::ZERO, out), instance },
    };
    out.act(Effect::Snapshots(task));
}

fn pause(cluster: &ClusterState, run: &mut SnapshotRun, out: &mut Out) {
    let instance = run.instance().clone();
    run.writers = cluster.writing_here(&instance.service);
    if run.writers.is_empty() {
        run.writers.push(instance.clone());
    } else if run.consistency == Consistency::Stop {
        // Sharers are stopped through their assignments.
        out.dirty.services.insert(instance.service.clone());
    }
    run.at = cluster.now.wall;
    match run.consistency {
        Consistency::None => return run.enter(Stage::After),
        Consistency::Freeze => {
            run.enter(Stage::Freezing);
            run.remaining.clone_from(&run.writers);
            ask_keeper(cluster, run, out);
        }
        Consistency::Stop => {
            run.enter(Stage::Stopping);
            if cluster.instances.is_active(&instance.service, instance.index) {
                out.mutate(Mutation::RestartInstance(instance));
            }
        }
    }
    run.paused_at = Some(cluster.now.mono);
}

fn begin_last_pass(cluster: &ClusterState, run: &mut SnapshotRun, out: &mut Out) {
    run.at = cluster.now.wall;
    run.enter(Stage::LastPass);
    run.ask(Step::LastPass, out);
}

/// Hands the instance back to its supervisor.
fn resume(cluster: &ClusterState, run: &mut SnapshotRun, out: &mut Out) {
    run.enter(Stage::After);
    let Some(since) = run.paused_at.take() else { return };
    run.paused = cluster.now.mono.since(since);
    let name = &run.instance().service;
    out.dirty.services.insert(name.clone());
    let restarts = run.consistency == Consistency::Stop
        && (cluster.instances.has(name) || run.writers.iter().any(|it| it.service != *name));
    run.deadline = (restarts && !run.after.is_empty()).then(|| cluster.now.mono + READY_WITHIN);
}

fn fail(cluster: &ClusterState, run: &mut SnapshotRun, error: &str, out: &mut Out) {
    run.error.get_or_insert_with(|| one_line(error));
    for instance in run.writers.iter().filter(|_| run.is_frozen()) {
        let name = RunId(out.rng.random());
        out.act(Effect::Snapshots(Task::Thaw { name, instance: instance.clone() }));
    }
    out.act(Effect::Snapshots(Task::Close(run.id())));
    match run.stage {
        Stage::Waiting | Stage::Finishing | Stage::Uploading | Stage::Copying(..) | Stage::Straggling => {
            run.enter(Stage::Over);
        }
        _ => resume(cluster, run, out),
    }
}

impl ClusterState {
    /// Why an attempt cannot continue.
    fn why_aborted(&self, run: &SnapshotRun) -> Option<&'static str> {
        let is_here = |id: &VolumeId| self.reports.volumes_on(&self.me).iter().any(|held| held.id == *id);
        if let (Stage::Copying(..), Cause::Move(to)) = (&run.stage, run.report.cause) {
            // Its only holder may be the reason for which the move was given up.
            self.has_move_ended(run.instance(), &to).then_some("the move has ended")
        } else if !matches!(
            run.stage,
            Stage::Waiting | Stage::Before | Stage::FirstPass | Stage::Stopping | Stage::LastPass
        ) {
            None
        } else if self.is_ending {
            Some("the node is shutting down")
        } else if run.volumes.iter().any(|(volume, _)| self.reports.is_missing(&self.me, volume)) {
            Some("the data of the volume is missing")
        } else if !run.volumes.iter().all(|(volume, _)| is_here(volume)) {
            Some("the volume is no longer on this node")
        } else {
            let is_replaced = !matches!(run.report.cause, Cause::Move(_)) && self.is_transferring(run.instance());
            is_replaced.then_some("the volume is being restored or moved")
        }
    }

    /// The cluster of new snapshots' series. A cluster that has used the series of 0.13.0 continues them, because a new
    /// series would start with a full upload.
    fn series_owner(&self) -> Option<ClusterId> {
        let is_own = |node: &_| self.nodes.is_member(node) || self.is_gone(node);
        let mut stored = self.snapshots.complete().filter(|it| !it.buckets.is_empty() && is_own(&it.node));
        let is_shared = stored.any(|it| it.cluster.is_none()) || self.all_know("series", Feature::OwnSeries).is_err();
        (!is_shared).then(|| self.view().me.cluster)
    }

    /// The newest snapshot of a volume that is in the series of `owner` in `bucket`, or without a bucket on a node that
    /// is up.
    fn parent(&self, volume: &VolumeId, bucket: Option<&TargetName>, owner: Option<ClusterId>) -> Option<Source> {
        let is_per_node = self.is_per_node(&volume.instance.service);
        let own = self.snapshots.complete().filter(|it| it.volume == *volume && (!is_per_node || it.node == self.me));
        let stored = |snapshot: &Arc<Snapshot>| {
            let mut source = self.snapshot_source(snapshot);
            source.buckets.retain(|name| Some(name) == bucket && snapshot.cluster == owner);
            source.holders.retain(|_| bucket.is_none());
            source.is_readable().then_some(source)
        };
        own.filter_map(stored).max_by_key(|source| source.snapshot.at)
    }

    pub(super) fn is_ready_here(&self, instance: &InstanceId) -> bool {
        self.users_on(&self.me, instance).any(|one| one.ready) || self.is_shared_by_schedules(&instance.service)
    }

    /// Removes blobs that the shell has written in vain, unless the store had them before.
    fn discard_blobs(&self, blobs: impl IntoIterator<Item = Blob>, out: &mut Out) {
        let unknown = blobs.into_iter().filter(|blob| !self.copies.holds(&blob.hash));
        out.act_all(unknown.map(|blob| Effect::Sweep(blob.hash, Sweep::Blob)));
    }
}
