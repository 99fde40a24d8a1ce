//! Keeps one holder's copies of this node's logs current. Shell.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout};

use narun_core::ids::{InstanceId, NodeKey, job_digits};
use narun_core::time::Wall;
use narun_engine::view::View;
use narun_exec::logs::blocks::Block;
use narun_exec::logs::is_unredacted;
use narun_exec::logs::tail::Position;
use narun_sys::blocking;
use narun_sys::polling::next_poll;

use super::rules::{Budget, Policy, copies_unredacted, policy};
use super::wire::{Append, LOGS_PER_FRAME, Reply, Request, Step, is_full_batch};
use super::{Copies, FRAME_WITHIN, receive};
use crate::host_watch::ProblemSlot;
use crate::logs::LogQuery;
use crate::logs::changes::Changes;
use crate::logs::wire::{Question, encode};
use crate::peers::Duplex;

/// The interval of rounds, and thus the output that is lost with a node. Larger blocks compress better.
const ROUND_EVERY: Duration = Duration::from_secs(2);

/// The interval on a drained node, which may leave as soon as its instances have stopped.
const DRAINED_ROUND_EVERY: Duration = Duration::from_millis(200);

/// The maximum number of blocks of one log in a round: 4 MiB of output per second. A faster program would occupy a CPU.
const BLOCKS_PER_ROUND_MAX: usize = 16;

/// How long rounds must fail before that is a problem. A holder that is lost is marked down and replaced sooner.
const PROBLEM_AFTER: Duration = Duration::from_secs(60);

/// A stream on which a holder stores copies.
pub(super) struct Upload(Box<dyn Duplex>);

impl Upload {
    pub(super) async fn open(
        copies: &Copies,
        holder: NodeKey,
        source: NodeKey,
        gone_at: Option<Wall>,
    ) -> io::Result<Self> {
        let question = Question::about_copies(LogQuery::default(), Request::Store { source, gone_at });
        copies.request(holder, question).await.map(Self)
    }

    pub(super) async fn send(&mut self, step: Step) -> io::Result<()> {
        self.send_all([step]).await
    }

    /// Sends steps in one write.
    async fn send_all(&mut self, steps: impl IntoIterator<Item = Step>) -> io::Result<()> {
        let frames: Vec<Vec<u8>> = steps.into_iter().map(|step| encode(&step)).collect();
        timeout(FRAME_WITHIN, self.0.write_all(&frames.concat())).await?
    }

    /// Where the holder's copies of some logs end. Fails if an earlier step has failed.
    pub(super) async fn ends(&mut self, instances: &[InstanceId]) -> io::Result<Vec<Option<Position>>> {
        self.send(Step::Ends(instances.to_vec())).await?;
        timeout(FRAME_WITHIN, self.0.flush()).await??;
        match receive(self.0.as_mut()).await? {
            Reply::Ends(ends) => Ok(ends),
            Reply::Failed(cause) => Err(io::Error::other(cause)),
        }
    }

    /// Waits until the holder has carried out all steps.
    pub(super) async fn confirm(&mut self) -> io::Result<()> {
        self.ends(&[]).await.map(drop)
    }
}

struct Sender {
    copies: Copies,
    holder: NodeKey,
    /// The logs that may have frames which the holder lacks.
    behind: BTreeSet<InstanceId>,
    /// The logs whose copies the holder must remove.
    unwanted: BTreeSet<InstanceId>,
    /// The logs that are not copied.
    off: BTreeSet<InstanceId>,
    /// The view by which `off` was decided, reduced to what matters for that.
    decided_by: View,
    /// Whether the holder's copies have been compared with this node's logs.
    is_compared: bool,
}

/// Runs until it is aborted.
pub(super) async fn run(copies: Copies, holder: NodeKey, problem: ProblemSlot) {
    let (mut flushes, mut changes) = (copies.0.flushes.subscribe(), Changes::new(copies.0.layout.clone()));
    let (behind, unwanted, off, decided_by) = Default::default();
    let mut sender = Sender { copies, holder, behind, unwanted, off, decided_by, is_compared: false };
    let (mut failing_since, mut flush) = (None, None);
    loop {
        let scan;
        (scan, changes) = blocking(move || (changes.scan(), changes)).await;
        sender.unwanted.extend(scan.removed);
        sender.behind.extend(scan.grown.into_iter().map(|(instance, _)| instance));
        let view = sender.copies.view();
        sender.apply_policies(&view, &mut changes);
        match sender.round(&view, &mut changes).await {
            Ok(()) => {
                failing_since = None;
                problem.clear();
            }
            Err(error) => {
                tracing::debug!(peer = %holder.short(), %error, "cannot copy logs");
                let node = view.nodes.iter().find(|node| node.key == holder);
                let is_lasting = failing_since.get_or_insert_with(Instant::now).elapsed() >= PROBLEM_AFTER;
                if let Some(name) = node.filter(|_| is_lasting).map(|node| &node.name) {
                    let hint = format!("check the disk of `{name}` and the connection to it; narun keeps retrying");
                    problem.set(format!("cannot copy logs to `{name}`: {error}"), hint);
                }
            }
        }
        drop(flush.take());
        let is_drained = view.nodes.iter().any(|node| node.is_me && node.drain.is_some());
        drop(view);
        tokio::select! {
            () = next_poll(if is_drained && failing_since.is_none() { DRAINED_ROUND_EVERY } else { ROUND_EVERY }) => {}
            Ok(pending) = flushes.recv() => flush = Some(pending),
        }
    }
}

impl Sender {
    /// Updates the sets of logs after a scan, and after a change of the specifications or settings.
    fn apply_policies(&mut self, view: &View, changes: &mut Changes) {
        let View { services, settings, .. } = &self.decided_by;
        if !Arc::ptr_eq(services, &view.services) || !Arc::ptr_eq(settings, &view.settings) {
            let has_changed = |instance: &&InstanceId| {
                (policy(view, &instance.service) == Policy::Off) != self.off.contains(*instance)
            };
            self.behind.extend(changes.all().filter(has_changed).cloned());
            self.decided_by =
                View { services: view.services.clone(), settings: view.settings.clone(), ..View::default() };
        }
        self.off.retain(|instance| changes.contains(instance));
        self.behind.retain(|instance| match policy(view, &instance.service) {
            _ if !changes.contains(instance) => false,
            Policy::Off => {
                changes.retire(instance);
                if self.off.insert(instance.clone()) {
                    self.unwanted.insert(instance.clone());
                }
                false
            }
            Policy::Copied(_) | Policy::Deleted => {
                self.off.remove(instance);
                true
            }
        });
    }

    async fn round(&mut self, view: &View, changes: &mut Changes) -> io::Result<()> {
        if self.behind.is_empty() && self.unwanted.is_empty() {
            return Ok(());
        }
        let me = view.me.key;
        if !self.is_compared {
            let request = Request::List { sources: Some(vec![me]), is_complete: true };
            let held = self.copies.list(self.holder, Question::about_copies(LogQuery::default(), request)).await?;
            self.unwanted.extend(held.into_iter().map(|copy| copy.instance).filter(|it| !changes.contains(it)));
            self.is_compared = true;
        }
        let mut upload = Upload::open(&self.copies, self.holder, me, None).await?;
        if !self.unwanted.is_empty() {
            for instance in &self.unwanted {
                upload.send(Step::Remove(instance.clone())).await?;
            }
            upload.confirm().await?;
            self.unwanted.clear();
        }
        let behind: Vec<InstanceId> = self.behind.iter().cloned().collect();
        for instances in behind.chunks(LOGS_PER_FRAME) {
            let ends = instances.iter().cloned().zip(upload.ends(instances).await?);
            let current = self.send_logs(&mut upload, ends, view).await?;
            upload.confirm().await?;
            for (instance, has_ended) in current {
                self.behind.remove(&instance);
                if has_ended {
                    changes.retire(&instance);
                }
            }
        }
        Ok(())
    }

    /// Sends the frames after each log's end. Returns the logs whose copies are then current, and for each whether its
    /// run has exited.
    async fn send_logs(
        &self,
        upload: &mut Upload,
        ends: impl Iterator<Item = (InstanceId, Option<Position>)>,
        view: &View,
    ) -> io::Result<Vec<(InstanceId, bool)>> {
        let mut reading = Reading::default();
        for (instance, end) in ends {
            let budget = match policy(view, &instance.service) {
                Policy::Copied(budget) => Some(budget),
                Policy::Deleted if end.is_some() => None,
                Policy::Deleted | Policy::Off => {
                    reading.current.push((instance, false));
                    continue;
                }
            };
            let (dir, unredacted) =
                (self.copies.0.layout.log_dir(&instance), copies_unredacted(view, &instance.service));
            reading.logs.push_back(Unread { instance, dir, end, budget, copies_unredacted: unredacted, blocks: 0 });
        }
        while !reading.logs.is_empty() {
            let appends;
            (appends, reading) = blocking(move || (reading.next_batch(), reading)).await;
            upload.send_all(appends.into_iter().map(Step::Append)).await?;
        }
        Ok(reading.current)
    }
}

/// The logs of a round.
#[derive(Default)]
struct Reading {
    logs: VecDeque<Unread>,
    /// The logs that were read to their end, and whether their run has exited.
    current: Vec<(InstanceId, bool)>,
}

/// A log that may have frames after `end`.
struct Unread {
    instance: InstanceId,
    dir: PathBuf,
    end: Option<Position>,
    budget: Option<Budget>,
    copies_unredacted: bool,
    /// How many blocks were read in this round.
    blocks: usize,
}

impl Reading {
    /// Blocks on the disk.
    fn next_batch(&mut self) -> Vec<Append> {
        let mut appends = Vec::new();
        while !is_full_batch(&appends)
            && let Some(mut log) = self.logs.pop_front()
        {
            match next_block(&log.dir, log.end, log.copies_unredacted) {
                Ok(Next::Block(block)) => {
                    // The log of a job has one run, so nothing follows its exit.
                    let is_last = block.end.has_ended && job_digits(&log.instance.service).is_some();
                    let after = log.end.replace(block.end);
                    appends.push(Append { instance: log.instance.clone(), after, block, budget: log.budget });
                    log.blocks += 1;
                    if is_last {
                        self.current.push((log.instance, true));
                    } else if log.blocks < BLOCKS_PER_ROUND_MAX {
                        self.logs.push_front(log);
                    }
                }
                Ok(Next::End) => self.current.push((log.instance, log.end.is_some_and(|end| end.has_ended))),
                Ok(Next::Withheld) => self.current.push((log.instance, true)),
                // One unreadable log must not hold up the others.
                Err(error) => {
                    tracing::debug!(instance = %log.instance, %error, "cannot read a log in order to copy it");
                }
            }
        }
        appends
    }
}

/// What a log has for a holder after the end of its copy.
pub(super) enum Next {
    Block(Block),
    End,
    /// The log may contain unredacted secrets.
    Withheld,
}

/// Blocks on the disk.
pub(super) fn next_block(dir: &Path, end: Option<Position>, copies_unredacted: bool) -> io::Result<Next> {
    // Read first: a run that shows its secrets may start at any time.
    let block = Block::of_log(dir, end)?;
    Ok(if !copies_unredacted && is_unredacted(dir) { Next::Withheld } else { block.map_or(Next::End, Next::Block) })
}
