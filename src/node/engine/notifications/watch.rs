//! Decides when a problem has started and when it has ended. Pure.
//!
//! ```text
//!          lasts or returns                    absent for its quiet time
//! seen ───────────────────────▶ open (started) ─────────────────────────▶ closed (resolved)
//! ```
//!
//! A problem that returns soon after its end needs twice the quiet time for its next end, so a program that fails every
//! few minutes causes a few messages and then none.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use narun_core::backoff::doubled;
use narun_core::time::{Mono, Wall};
use narun_crdt::notification::{Closed, Kind, Notice, Open, State};

use super::presence::{Presence, QUIET, STARTED_AFTER};
use super::topics::{INSTANCES_FAILING, Topic, summary, topics};
use super::{Sender, digest, progress};
use crate::ClusterState;
use crate::notifications::Notifications;
use crate::view::Problem;

/// A problem that returns within this time has relapsed. No quiet time is longer.
const RELAPSE_WITHIN: Duration = Duration::from_secs(3_600);

/// How many problems can be open. More of them have a common cause, and are reported as others end.
pub(super) const OPEN_MAX: usize = 400;

const DAY_MS: u64 = 24 * 3_600_000;

#[derive(Debug)]
pub(super) struct Watch {
    began: Mono,
    /// The problems that `current` was derived from, and whether this node had the lease.
    source: Option<(Arc<Vec<Problem>>, bool)>,
    current: BTreeMap<u64, Topic>,
    /// The topics that are current, open, or were current a moment ago.
    seen: BTreeMap<u64, Presence>,
}

impl Watch {
    pub(super) fn new(now: Mono) -> Self {
        Self { began: now, source: None, current: BTreeMap::new(), seen: BTreeMap::new() }
    }

    pub(super) fn is_outdated(&self, problems: &Arc<Vec<Problem>>, has_lease: bool) -> bool {
        self.source.as_ref().is_none_or(|(seen, had_lease)| !Arc::ptr_eq(seen, problems) || *had_lease != has_lease)
    }
}

/// Formats the length of an incident, such as `1h 5m`.
fn length(span: Duration) -> String {
    match span.as_secs() {
        seconds @ ..60 => format!("{seconds}s"),
        seconds @ ..3_600 => format!("{}m {}s", seconds / 60, seconds % 60),
        seconds => format!("{}h {}m", seconds / 3_600, seconds / 60 % 60),
    }
}

impl Notifications {
    pub(super) fn watch_problems(&mut self, cluster: &ClusterState, sender: &mut Sender, has_lease: bool) {
        let (now, view, watch) = (cluster.now.mono, cluster.view(), &mut sender.watch);
        if watch.is_outdated(&view.problems, has_lease) {
            watch.current = topics(&view, has_lease);
            watch.source = Some((view.problems.clone(), has_lease));
        }
        for (key, open) in &sender.progress.open {
            // A new sender needs a moment to find what its predecessor knew.
            let last = if open.absent_since.is_some() { now } else { now.max(watch.began + QUIET) };
            let absent_before = open.absent_since.map_or(Duration::ZERO, |at| cluster.now.wall.since(at));
            let new = Presence::new(now, open.about.code == INSTANCES_FAILING);
            watch.seen.entry(*key).or_insert(Presence { last, absent_before, is_present: false, ..new });
        }
        for (key, topic) in &watch.current {
            watch.seen.entry(*key).or_insert(Presence::new(now, topic.about.code == INSTANCES_FAILING));
        }
        for (key, seen) in &mut watch.seen {
            let is_unknown = sender.progress.open.get(key).is_some_and(|open| cluster.is_out_of_sight(open, has_lease));
            let is_present = is_unknown || watch.current.contains_key(key);
            seen.observe(now, is_present);
            if let Some(open) = sender.progress.open.get_mut(key).filter(|_| is_present) {
                sender.is_unpublished |= open.absent_since.take().is_some();
            }
        }
        for (key, seen) in sender.watch.seen.clone() {
            let next = match (sender.progress.open.contains_key(&key), seen.is_present) {
                (true, true) => None,
                (false, true) => self.start_if_lasting(cluster, sender, key, seen),
                (_, false) => self.end_if_quiet(cluster, sender, key, seen),
            };
            next.into_iter().for_each(|at| self.wake_at(at));
        }
    }

    /// Returns when to look again.
    fn start_if_lasting(&self, cluster: &ClusterState, sender: &mut Sender, key: u64, seen: Presence) -> Option<Mono> {
        let Topic { about, message, hint, witness, more } = sender.watch.current.get(&key)?.clone();
        let due = if about.kind == Kind::Rollback { seen.first } else { seen.starts_at() };
        if due > cluster.now.mono {
            return Some(due);
        }
        if sender.progress.open.len() >= OPEN_MAX {
            return Some(cluster.now.mono + QUIET);
        }
        let wall = cluster.now.wall;
        let before = sender.progress.closed.iter().rfind(|closed| closed.topic == key);
        let relapses = before.filter(|it| wall.since(it.at) < RELAPSE_WITHIN).map_or(0, |it| it.relapses + 1);
        // Senders with the same history derive the same number. The day keeps it unique if the history is lost.
        let history = before.map_or(sender.progress.forgotten, |closed| closed.incident);
        let cluster = cluster.config.founding.cluster();
        let incident =
            digest(&[&cluster.0, &key.to_be_bytes(), &history.to_be_bytes(), &(wall.0 / DAY_MS).to_be_bytes()]);
        let open = Open {
            incident,
            about: about.clone(),
            since: wall,
            relapses,
            witness,
            is_delivered: false,
            summary: summary(&message),
            absent_since: None,
        };
        sender.progress.open.insert(key, open);
        let state = if about.kind == Kind::Rollback { State::Occurred } else { State::Started };
        let message = if more == 0 { message } else { format!("{message} (and {more} more)") };
        sender.tell(&self.targets, Notice { incident, state, about, message, hint, at: wall }, |_| true);
        None
    }

    /// Returns when to look again.
    fn end_if_quiet(&self, cluster: &ClusterState, sender: &mut Sender, key: u64, seen: Presence) -> Option<Mono> {
        let quiet = sender.progress.open.get(&key).map_or(seen.quiet, |open| {
            let is_deleted = cluster.view().service(open.about.name()).is_none();
            let quiet = if is_deleted { QUIET } else { seen.quiet };
            doubled(quiet, open.relapses, RELAPSE_WITHIN)
        });
        let now = cluster.now.mono;
        let due = Presence { quiet, ..seen }.ends_at().max(sender.watch.began + QUIET);
        let absent = now.since(seen.last) + seen.absent_before;
        if due > now {
            // A brief absence is not published, because a crash loop has one with each restart.
            if let Some(open) = sender.progress.open.get_mut(&key).filter(|open| open.absent_since.is_none()) {
                if absent < QUIET {
                    return Some(due.min(seen.last + QUIET));
                }
                let absent_ms = u64::try_from(absent.as_millis()).unwrap_or(u64::MAX);
                open.absent_since = Some(Wall(cluster.now.wall.0.saturating_sub(absent_ms)));
                sender.is_unpublished = true;
            }
            return Some(due);
        }
        sender.watch.seen.remove(&key);
        let Open { incident, about, since, relapses, summary, .. } = sender.progress.open.remove(&key)?;
        let at = cluster.now.wall;
        progress::close(&mut sender.progress, Closed { topic: key, incident, at, relapses });
        let lasted = at.since(since).saturating_sub(absent).max(STARTED_AFTER);
        let message = format!("`{}` has ended after {} (was: {summary})", about.code, length(lasted));
        let has_end = about.kind != Kind::Rollback;
        let notice = Notice { incident, state: State::Resolved, about, message, hint: String::new(), at };
        sender.tell(&self.targets, notice, |_| has_end);
        None
    }
}

impl ClusterState {
    /// Whether this node cannot know if a problem has ended.
    fn is_out_of_sight(&self, open: &Open, has_lease: bool) -> bool {
        let is_witness_away = open.witness.is_some_and(|node| self.nodes.is_member(&node) && !self.is_up(&node));
        open.absent_since.is_none() && (is_witness_away || (open.about.kind == Kind::Run && !has_lease))
    }
}
