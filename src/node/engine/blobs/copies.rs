//! This node's blobs: which are stored, which must be fetched, and which can be removed. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use rand_chacha::ChaCha8Rng;

use narun_blobs_core::event::BlobEvent;
use narun_blobs_core::inventory::{Item, Reason};
use narun_blobs_core::plan::{COPIES, Holders, Sweep, Urgency};
use narun_core::backoff::Backoff;
use narun_core::backoff::doubled;
use narun_core::ids::{BlobHash, NodeKey};
use narun_core::time::Mono;
use narun_crdt::roster::HashPart;

use super::retention::occupied::Occupied;
use crate::effect::Effect;

/// How long an unreferenced blob is kept. A service deleted by mistake is soon deployed again.
const SWEEP_AFTER: Duration = Duration::from_secs(15 * 60);

/// How much longer an upload or a build's result is kept if nothing has referred to it yet. The revision of an app
/// follows the last of its builds, each of which may take two hours.
const UPLOAD_AWAITED_FOR: Duration = Duration::from_secs(6 * 3_600);

/// How long an upload is protected from the size limit and `narun image gc`, unless its deploy or job arrives sooner.
const UPLOAD_SAFE_FOR: Duration = Duration::from_secs(10 * 60);

/// How long a deploy may wait for the first copies of a blob. A node that replaces a failed one meanwhile hurries too.
const FIRST_COPIES_WITHIN: Duration = Duration::from_secs(60);

/// How many blobs a node fetches at once from members that are drained or departing.
const HANDOVERS_MAX: usize = 8;

/// The cluster's demand for one blob.
#[derive(Clone, Debug, Default)]
pub(crate) struct Need {
    /// Size in bytes.
    pub(crate) size: u64,
    /// Whether an instance on this node runs the blob or is about to.
    pub(crate) to_run: bool,
    /// For a release to run, the blobs that are unpacked with it.
    pub(crate) parts: Vec<narun_core::release::Blob>,
    /// Whether this node reads the blob itself: a part of a release that it is about to unpack, or a Terraform state.
    pub(crate) to_unpack: bool,
    /// Members that hold the blob or received its upload.
    pub(crate) holders: BTreeSet<NodeKey>,
    /// Whether nothing waits for the blob, although its reference is new to this node.
    pub(crate) is_repair: bool,
}

#[derive(Debug)]
struct Held {
    size: u64,
    /// The value of [`Copies::uses`] when the blob was stored or last needed by a local program.
    last_use: u64,
    unreferenced_since: Option<Mono>,
    /// Set until the first reference after an upload.
    uploaded_at: Option<Mono>,
}

#[derive(Debug)]
struct Fetch {
    urgency: Urgency,
    backoff: Backoff,
    /// The holders that the store was told to fetch from. Empty while no fetch is in progress.
    asked: BTreeSet<NodeKey>,
    not_before: Mono,
    /// Holders that failed in the last attempt and have stayed reachable since. The backoff applies only to them.
    in_vain: BTreeSet<NodeKey>,
    error: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Executable {
    /// `pause` is the wait that preceded this attempt.
    Asked {
        pause: Duration,
    },
    Ready,
    Failed {
        again_at: Mono,
        pause: Duration,
        error: String,
    },
}

/// How long to wait before retrying to create an executable, for example after a full disk or a removed directory.
const EXECUTABLE_AGAIN: Duration = Duration::from_secs(5);

/// The wait doubles up to this limit, because each attempt may hash and unpack gigabytes of an image.
const EXECUTABLE_AGAIN_MAX: Duration = Duration::from_secs(5 * 60);

/// This node's blobs.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// False until the store has reported its contents.
    known: bool,
    /// The time up to which deadlines have been handled.
    looked_at: Mono,
    held: BTreeMap<BlobHash, Held>,
    /// Counts uses of blobs, to order them.
    uses: u64,
    /// How many blobs were added and removed.
    counts: (u64, u64),
    /// The blobs that were referenced at the last settle; `None` until this node has caught up. Any other blob is new.
    /// Each has the time until which a client may be waiting for its first replicas, which ends once they exist.
    referred: Option<BTreeMap<BlobHash, Mono>>,
    fetches: BTreeMap<BlobHash, Fetch>,
    executables: BTreeMap<BlobHash, Executable>,
    /// The releases that have a directory, each with the time since which no program has needed it.
    unpacked: BTreeMap<BlobHash, Option<Mono>>,
    /// The blobs that programs on this node needed at the last settle.
    to_run: BTreeSet<BlobHash>,
    /// The stored blobs without a reference, by the time since which they have had none.
    unreferenced: BTreeSet<(Mono, BlobHash)>,
    /// The blobs that have lost their last reference since [`Copies::take_unreferenced`].
    newly_unreferenced: Vec<BlobHash>,
    /// The parts of the hash space in which `held` has changed since it was last published.
    changed: BTreeSet<HashPart>,
    peers: Peers,
    pub(crate) occupied: Occupied,
}

/// What the decisions about all blobs depend on.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Peers {
    pub(crate) holders: Holders,
    pub(crate) connected: BTreeSet<NodeKey>,
    /// The members whose blobs are fetched at full speed, because a user waits for that.
    pub(crate) handing_over: BTreeSet<NodeKey>,
    pub(crate) is_caught_up: bool,
}

impl Copies {
    /// Applies an event from the blob store.
    pub(crate) fn apply(&mut self, now: Mono, event: BlobEvent, rng: &mut ChaCha8Rng) {
        match event {
            BlobEvent::Holding(blobs) => {
                self.known = true;
                blobs.into_iter().for_each(|(hash, size)| self.hold(hash, size, None));
            }
            // A fetch that was given more holders just as it finished is reported twice.
            BlobEvent::Stored(hash, _) if self.holds(&hash) => {}
            BlobEvent::Stored(hash, size) | BlobEvent::Uploaded(hash, size) => {
                let is_for_user = self.fetches.remove(&hash).is_none();
                self.hold(hash, size, is_for_user.then_some(now));
            }
            BlobEvent::Lost(hash) => {
                self.release(hash);
                self.executables.remove(&hash);
            }
            BlobEvent::FetchFailed(hash, error) => {
                if let Some(fetch) = self.fetches.get_mut(&hash) {
                    fetch.in_vain = std::mem::take(&mut fetch.asked);
                    fetch.not_before = now + fetch.backoff.next_delay(rng);
                    fetch.error = Some(error);
                }
            }
            // The blob was swept while its executable was being created.
            BlobEvent::Executable(hash) if self.known && !self.holds(&hash) => {}
            BlobEvent::Executable(hash) => {
                self.executables.insert(hash, Executable::Ready);
            }
            BlobEvent::Unpacked(hash) => drop(self.unpacked.insert(hash, Some(now))),
            BlobEvent::UploadBegun(..) | BlobEvent::ArchiveStored(..) | BlobEvent::BuildStored(..) => {}
            BlobEvent::ExecutableFailed(hash, error) => {
                let last = self.executables.get(&hash).map_or(Duration::ZERO, Executable::pause);
                let pause = doubled(last, 1, EXECUTABLE_AGAIN_MAX).max(EXECUTABLE_AGAIN);
                self.executables.insert(hash, Executable::Failed { again_at: now + pause, pause, error });
            }
        }
    }

    fn hold(&mut self, hash: BlobHash, size: u64, uploaded_at: Option<Mono>) {
        self.release(hash);
        self.counts.0 += 1;
        self.uses += 1;
        self.held.insert(hash, Held { size, last_use: self.uses, unreferenced_since: None, uploaded_at });
    }

    fn release(&mut self, hash: BlobHash) {
        self.changed.insert(HashPart::of(&hash));
        self.counts.1 += u64::from(self.holds(&hash));
        if let Some(since) = self.held.remove(&hash).and_then(|held| held.unreferenced_since) {
            self.unreferenced.remove(&(since, hash));
        }
    }

    /// Called when a program failed to start. Its executable is checked again, and recreated if it is missing.
    pub(crate) fn doubt(&mut self, hash: &BlobHash) {
        if self.executables.get(hash) == Some(&Executable::Ready) {
            self.executables.remove(hash);
        }
    }

    /// Returns whether anything changed, in which case all blobs have to be settled.
    pub(crate) fn set_peers(&mut self, peers: Peers) -> bool {
        std::mem::replace(&mut self.peers, peers) != self.peers
    }

    /// The blobs that every settle has to look at, because they are being fetched or run.
    pub(crate) fn active(&self) -> impl Iterator<Item = BlobHash> {
        self.fetches.keys().chain(&self.to_run).copied()
    }

    /// The parts of the hash space in which blobs were stored or removed since the last call.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<HashPart> {
        std::mem::take(&mut self.changed)
    }

    pub(crate) fn take_unreferenced(&mut self) -> Vec<BlobHash> {
        std::mem::take(&mut self.newly_unreferenced)
    }

    /// Whether a transfer of the blob is in progress.
    pub(crate) fn is_fetching(&self, hash: &BlobHash) -> bool {
        self.fetches.get(hash).is_some_and(Fetch::is_under_way)
    }

    /// Whether the last transfer of the blob has failed.
    pub(crate) fn has_failed(&self, hash: &BlobHash) -> bool {
        self.fetches.get(hash).is_some_and(|fetch| fetch.error.is_some())
    }

    /// How many blobs have been added and removed so far.
    pub(crate) fn counts(&self) -> (u64, u64) {
        self.counts
    }

    /// Whether a blob is completely stored on this node.
    pub(crate) fn holds(&self, hash: &BlobHash) -> bool {
        self.held.contains_key(hash)
    }

    /// The size of a completely stored blob.
    pub(crate) fn size_of(&self, hash: &BlobHash) -> Option<u64> {
        self.held.get(hash).map(|held| held.size)
    }

    /// All completely stored blobs, in hash order.
    pub(crate) fn held(&self) -> impl ExactSizeIterator<Item = BlobHash> {
        self.held.keys().copied()
    }

    /// The completely stored blobs of one part, in hash order.
    pub(crate) fn held_in(&self, part: HashPart) -> impl Iterator<Item = BlobHash> {
        self.held.range(part.range()).map(|(hash, _)| *hash)
    }

    /// All stored blobs with the reason for keeping each, least recently used first.
    pub(crate) fn items(&self, reason: impl Fn(&BlobHash) -> Reason) -> Vec<Item> {
        let item = |(hash, held): (&BlobHash, &Held)| Item {
            hash: *hash,
            size: held.size,
            has_executable: self.has_executable(hash),
            reason: reason(hash),
        };
        let mut items: Vec<Item> = self.held.iter().map(item).collect();
        items.sort_by_cached_key(|item| self.held[&item.hash].last_use);
        items
    }

    /// Total size of blobs and executables, in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.held.iter().map(|(hash, held)| held.size * (1 + u64::from(self.has_executable(hash)))).sum()
    }

    /// Whether the blob is a recent upload whose deploy or job may still arrive.
    pub(crate) fn is_fresh_upload(&self, now: Mono, hash: &BlobHash) -> bool {
        self.held.get(hash).and_then(|held| held.uploaded_at).is_some_and(|at| now.since(at) < UPLOAD_SAFE_FOR)
    }

    /// Whether the store has reported its contents.
    pub(crate) fn is_known(&self) -> bool {
        self.known
    }

    /// Whether a verified executable of the blob exists.
    pub(crate) fn is_executable(&self, hash: &BlobHash) -> bool {
        self.executables.get(hash) == Some(&Executable::Ready)
    }

    /// Whether anything is stored at `bin/<hash>`.
    fn has_executable(&self, hash: &BlobHash) -> bool {
        self.is_executable(hash) || self.unpacked.contains_key(hash)
    }

    /// Why the executable is not ready. `what` describes the blob to users.
    pub(crate) fn trouble(&self, hash: &BlobHash, what: &dyn Display) -> Option<String> {
        if let Some(Executable::Failed { error, .. }) = self.executables.get(hash) {
            return Some(error.clone());
        }
        let fetch = self.fetches.get(hash)?;
        match &fetch.error {
            Some(error) => Some(format!("cannot fetch {what}: {error}")),
            None if fetch.asked.is_empty() => Some(format!("no reachable node holds {what}")),
            None => None,
        }
    }

    /// What [`Copies::trouble`] depends on: whether each awaited fetch has failed, and whether it is in progress.
    pub(crate) fn awaited_fetches(&self) -> BTreeMap<BlobHash, (bool, bool)> {
        let awaited = self.fetches.iter().filter(|(_, fetch)| fetch.urgency == Urgency::Awaited);
        awaited.map(|(hash, fetch)| (*hash, (fetch.error.is_some(), fetch.is_under_way()))).collect()
    }

    /// Starts the fetches and creates the executables that are due. `needs` holds the referenced blobs among `scope`,
    /// or all of them without one. A scope includes the [`Copies::active`] blobs. `is_keeper` selects those of which
    /// this node should hold a replica.
    pub(crate) fn settle(
        &mut self,
        now: Mono,
        scope: Option<&BTreeSet<BlobHash>>,
        needs: &BTreeMap<BlobHash, Need>,
        is_keeper: impl Fn(&BlobHash, &Holders) -> bool,
    ) -> Vec<Effect> {
        if !self.known {
            return Vec::new();
        }
        let (mut effects, mut wanted) = (Vec::new(), BTreeSet::new());
        let urgent = self.fetches.values().filter(|fetch| fetch.urgency == Urgency::Awaited && fetch.is_under_way());
        let mut handovers = HANDOVERS_MAX.saturating_sub(urgent.count());
        for (hash, need) in needs {
            let is_new = self.referred.as_ref().is_some_and(|referred| !referred.contains_key(hash));
            let is_first = now < self.first_copies_until(now, hash) && !need.is_repair;
            if let Some(held) = self.held.get_mut(hash) {
                self.uses += 1;
                held.last_use = if need.to_run { self.uses } else { held.last_use };
                held.uploaded_at.take_if(|_| is_new);
                effects.extend(self.settle_executable(now, hash, need));
            } else if need.to_run || need.to_unpack || is_keeper(hash, &self.peers.holders) {
                wanted.insert(*hash);
                let fetch = self.fetches.entry(*hash).or_insert_with(|| Fetch::new(now));
                let is_handed_over = handovers > 0
                    && fetch.urgency == Urgency::Repair
                    && !need.holders.is_disjoint(&self.peers.handing_over);
                handovers -= usize::from(is_handed_over);
                let is_awaited = need.to_run || need.to_unpack || is_first || is_handed_over;
                effects.extend(fetch.settle(now, hash, need, is_awaited));
            }
        }
        self.fetches.retain(|hash, fetch| wanted.contains(hash) || fetch.is_under_way());
        let unneeded = self.fetches.extract_if(.., |hash, _| !needs.contains_key(hash));
        effects.extend(unneeded.map(|(hash, _)| Effect::CancelFetch(hash)));
        effects.extend(self.next_repair(now, needs));
        self.to_run = needs.iter().filter(|(_, need)| need.to_run).map(|(hash, _)| *hash).collect();
        for (hash, idle_since) in &mut self.unpacked {
            *idle_since = Some(idle_since.unwrap_or(now)).filter(|_| !self.to_run.contains(hash));
        }
        match scope {
            Some(scope) => scope.iter().for_each(|hash| self.set_referred(now, *hash, needs.contains_key(hash))),
            None => {
                let referred = needs.keys().map(|hash| (*hash, self.first_copies_until(now, hash)));
                self.referred = self.peers.is_caught_up.then(|| referred.collect());
                for hash in self.held().collect::<Vec<_>>() {
                    self.set_referred(now, hash, needs.contains_key(&hash));
                }
            }
        }
        for (hash, _) in needs.iter().filter(|(_, need)| need.holders.len() >= COPIES) {
            if let Some(until) = self.referred.as_mut().and_then(|referred| referred.get_mut(hash)) {
                *until = Mono(0);
            }
        }
        effects
    }

    /// The references that a node finds when it starts are not new.
    fn first_copies_until(&self, now: Mono, hash: &BlobHash) -> Mono {
        let Some(referred) = &self.referred else { return Mono(0) };
        referred.get(hash).copied().unwrap_or(now + FIRST_COPIES_WITHIN)
    }

    fn set_referred(&mut self, now: Mono, hash: BlobHash, is_referred: bool) {
        match &mut self.referred {
            Some(referred) if is_referred => drop(referred.entry(hash).or_insert(now + FIRST_COPIES_WITHIN)),
            Some(referred) => drop(referred.remove(&hash)),
            None => {}
        }
        let Some(held) = self.held.get_mut(&hash) else { return };
        if !is_referred {
            let is_new = held.unreferenced_since.is_none() && held.uploaded_at.is_none();
            self.newly_unreferenced.extend(is_new.then_some(hash));
            let since = held.uploaded_at.map_or(now, |at| now.max(at + UPLOAD_AWAITED_FOR));
            self.unreferenced.insert((*held.unreferenced_since.get_or_insert(since), hash));
        } else if let Some(since) = held.unreferenced_since.take() {
            self.unreferenced.remove(&(since, hash));
        }
    }

    fn settle_executable(&mut self, now: Mono, hash: &BlobHash, need: &Need) -> Option<Effect> {
        let due = match self.executables.get(hash) {
            None => true,
            Some(Executable::Failed { again_at, .. }) => *again_at <= now,
            Some(Executable::Asked { .. } | Executable::Ready) => false,
        };
        (need.to_run && due && need.parts.iter().all(|part| self.holds(&part.hash))).then(|| {
            let pause = self.executables.get(hash).map_or(Duration::ZERO, Executable::pause);
            self.executables.insert(*hash, Executable::Asked { pause });
            self.unpacked.extend((!need.parts.is_empty()).then_some((*hash, None)));
            Effect::MakeExecutable(*hash)
        })
    }

    /// Lost replicas are replaced one at a time, starting with the blob that has the fewest.
    fn next_repair(&mut self, now: Mono, needs: &BTreeMap<BlobHash, Need>) -> Option<Effect> {
        if self.fetches.values().any(|fetch| fetch.urgency == Urgency::Repair && fetch.is_under_way()) {
            return None;
        }
        let waiting = self.fetches.iter_mut().filter_map(|(hash, fetch)| Some((hash, fetch, needs.get(hash)?)));
        let due = waiting.filter(|(_, fetch, need)| !fetch.is_under_way() && fetch.is_due(now, need));
        // A failing repair must not block the others.
        let (hash, fetch, need) = due.min_by_key(|(_, fetch, need)| {
            (fetch.error.as_ref().map(|_| fetch.not_before), need.holders.len(), need.size)
        })?;
        Some(fetch.ask(hash, need))
    }

    /// Removes the blobs that have been unreferenced for [`SWEEP_AFTER`], unless a process still has their files.
    pub(crate) fn sweep_unused(&mut self, now: Mono) -> Vec<Effect> {
        let due = self.unreferenced.iter().take_while(|(since, _)| now.since(*since) >= SWEEP_AFTER);
        let mut due: Vec<BlobHash> = due.map(|(_, hash)| *hash).collect();
        if !due.is_empty() {
            let occupied = self.occupied.indexes();
            due.retain(|hash| !occupied.contains(hash));
        }
        due.into_iter().map(|hash| self.sweep(hash, Sweep::Blob)).collect()
    }

    /// The releases whose directories no program has needed for [`SWEEP_AFTER`]. Their files are not counted in
    /// [`Copies::size`], because releases share them, so they must not accumulate. The wait starts again.
    pub(crate) fn take_idle_releases(&mut self, now: Mono) -> Vec<BlobHash> {
        let mut idle = Vec::new();
        for (hash, since) in &mut self.unpacked {
            if since.is_some_and(|since| now.since(since) >= SWEEP_AFTER) {
                *since = Some(now);
                idle.push(*hash);
            }
        }
        idle
    }

    /// Removes a blob or its executable.
    pub(crate) fn sweep(&mut self, hash: BlobHash, what: Sweep) -> Effect {
        self.unpacked.remove(&hash);
        self.executables.remove(&hash);
        if what == Sweep::Blob {
            self.release(hash);
        }
        Effect::Sweep(hash, what)
    }

    /// Whether time alone has given [`Copies::settle`] work since the last call.
    pub(crate) fn take_due(&mut self, now: Mono) -> bool {
        let due = self.next_deadline(self.looked_at).is_some_and(|due| due <= now);
        self.looked_at = now;
        due
    }

    /// When [`Copies::settle`] next has work without any input.
    pub(crate) fn next_deadline(&self, now: Mono) -> Option<Mono> {
        let fetches = self.fetches.values().filter(|fetch| fetch.asked.is_empty()).map(|fetch| fetch.not_before);
        let executables = self.to_run.iter().filter_map(|hash| match self.executables.get(hash)? {
            Executable::Failed { again_at, .. } => Some(*again_at),
            Executable::Asked { .. } | Executable::Ready => None,
        });
        let sweeps = self.unreferenced.iter().map(|(since, _)| *since + SWEEP_AFTER).find(|due| *due > now);
        let idle = self.unpacked.values().flatten().map(|since| *since + SWEEP_AFTER);
        fetches.chain(executables).chain(sweeps).chain(idle).filter(|due| *due > now).min()
    }
}

impl Executable {
    fn pause(&self) -> Duration {
        match self {
            Self::Asked { pause } | Self::Failed { pause, .. } => *pause,
            Self::Ready => Duration::ZERO,
        }
    }
}

impl Fetch {
    fn new(now: Mono) -> Self {
        let (backoff, asked, in_vain) = Default::default();
        Self { urgency: Urgency::Repair, backoff, asked, not_before: now, in_vain, error: None }
    }

    /// Starts the fetch if something is waiting for the blob, or passes changed holders or urgency to the store.
    fn settle(&mut self, now: Mono, hash: &BlobHash, need: &Need, is_awaited: bool) -> Option<Effect> {
        self.in_vain.retain(|node| need.holders.contains(node));
        // Without holders, "no reachable node" is more informative than the last error.
        self.error.take_if(|_| need.holders.is_empty());
        let is_raised = is_awaited && std::mem::replace(&mut self.urgency, Urgency::Awaited) == Urgency::Repair;
        let asks = match self.is_under_way() {
            true => is_raised || self.is_due(now, need),
            false => self.urgency == Urgency::Awaited && self.is_due(now, need),
        };
        asks.then(|| self.ask(hash, need))
    }

    fn is_under_way(&self) -> bool {
        !self.asked.is_empty()
    }

    /// Whether there is a holder to ask now.
    fn is_due(&self, now: Mono, need: &Need) -> bool {
        let pauses = !self.is_under_way() && now < self.not_before && need.holders.is_subset(&self.in_vain);
        !need.holders.is_subset(&self.asked) && !pauses
    }

    fn ask(&mut self, hash: &BlobHash, need: &Need) -> Effect {
        self.asked.extend(&need.holders);
        let is_executable = need.to_run && need.parts.is_empty();
        Effect::Fetch {
            hash: *hash,
            size: need.size,
            from: need.holders.iter().copied().collect(),
            urgency: if is_executable { Urgency::ToRun } else { self.urgency },
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::Urgency::{Awaited, Repair, ToRun};
    use super::*;

    #[test]
    fn a_failing_executable_is_retried_less_and_less_often() {
        let (mut copies, mut rng, mut now) = (Copies::default(), ChaCha8Rng::seed_from_u64(1), Mono(0));
        let hash = BlobHash([1; 32]);
        let needs = BTreeMap::from([(hash, Need { to_run: true, ..Need::default() })]);
        copies.apply(now, BlobEvent::Holding(vec![(hash, 1)]), &mut rng);
        for seconds in [5, 10, 20, 40, 80, 160, 300, 300] {
            assert!(matches!(copies.settle(now, None, &needs, |_, _| true)[..], [Effect::MakeExecutable(_)]));
            copies.apply(now, BlobEvent::ExecutableFailed(hash, String::new()), &mut rng);
            assert!(copies.settle(now, None, &needs, |_, _| true).is_empty());
            let next = copies.next_deadline(now).unwrap();
            assert_eq!(next.since(now), Duration::from_secs(seconds));
            now = next;
        }
    }

    #[test]
    fn repairs_go_one_at_a_time_and_hold_up_nothing_that_is_awaited() {
        let (mut copies, mut rng, now) = (Copies::default(), ChaCha8Rng::seed_from_u64(1), Mono(0));
        copies.set_peers(Peers { is_caught_up: true, ..Peers::default() });
        let blob = |number| BlobHash([number; 32]);
        let need =
            |holders| Need { size: 1, holders: (0..holders).map(|n| NodeKey([n; 32])).collect(), ..Need::default() };
        let mut fetched = |event: Option<BlobEvent>, needs: &BTreeMap<BlobHash, Need>, is_keeper| -> Vec<_> {
            event.into_iter().for_each(|event| copies.apply(now, event, &mut rng));
            let fetch = |effect| {
                if let Effect::Fetch { hash, urgency, .. } = effect { Some((hash.0[0], urgency)) } else { None }
            };
            copies.settle(now, None, needs, |_, _| is_keeper).into_iter().filter_map(fetch).collect()
        };
        let mut needs = BTreeMap::from([(blob(1), need(2)), (blob(2), need(1)), (blob(3), need(2))]);
        assert_eq!(fetched(Some(BlobEvent::Holding(Vec::new())), &needs, false), []);
        assert_eq!(fetched(None, &needs, true), [(2, Repair)], "the last copy first");
        needs.insert(blob(4), need(1));
        assert_eq!(fetched(None, &needs, true), [(4, Awaited)], "a deploy");
        assert_eq!(fetched(Some(BlobEvent::FetchFailed(blob(2), String::new())), &needs, true), [(1, Repair)]);
        needs.insert(blob(1), Need { to_run: true, ..need(2) });
        assert_eq!(fetched(None, &needs, true), [(1, ToRun), (3, Repair)]);
        assert_eq!(fetched(None, &needs, true), []);
    }

    #[test]
    fn a_node_that_replaces_a_failed_one_during_a_deploy_fetches_at_full_speed() {
        let (soon, late) = (Mono(0) + FIRST_COPIES_WITHIN / 4, Mono(0) + FIRST_COPIES_WITHIN);
        for (holders_before, replaces_at, expected) in [(2, soon, Awaited), (2, late, Repair), (3, soon, Repair)] {
            let (mut copies, mut rng) = (Copies::default(), ChaCha8Rng::seed_from_u64(1));
            copies.set_peers(Peers { is_caught_up: true, ..Peers::default() });
            copies.apply(Mono(0), BlobEvent::Holding(Vec::new()), &mut rng);
            copies.settle(Mono(0), None, &BTreeMap::new(), |_, _| false);
            let held_by = |count| {
                let holders = (0..count).map(|n| NodeKey([n; 32])).collect();
                [(BlobHash([1; 32]), Need { size: 1, holders, ..Need::default() })].into()
            };
            assert!(copies.settle(Mono(0), None, &held_by(holders_before), |_, _| false).is_empty());
            let effects = copies.settle(replaces_at, None, &held_by(2), |_, _| true);
            assert!(matches!(effects[..], [Effect::Fetch { urgency, .. }] if urgency == expected), "{effects:?}");
        }
    }
}
