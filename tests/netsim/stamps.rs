//! Evidence of attempts, kept outside narun's own records: which host ran which slot, and when.
//!
//! Each fake cron program records its environment here, as a real program might write to a file. Every new stamp is
//! checked for a slot with two runs, a repeated attempt, and overlapping attempts of one run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use chrono::DateTime;
use tokio::time::Instant;

use narun_core::ids::ServiceName;
use narun_core::plan::LaunchPlan;
use narun_ledger::time::Slot;

use crate::clock::EPOCH_MS;
use crate::invariants::Check;
use crate::steps::{self, Step};
use crate::trace::Trace;

/// Marks the environment of a spec that every node runs separately.
pub(crate) const EACH_NODE: (&str, &str) = ("SIM_EACH_NODE", "yes");

/// Marks the environment of a spec whose runs are retried when their node is lost.
pub(crate) const RERUNS: (&str, &str) = ("SIM_RERUNS", "yes");

/// One attempt.
#[derive(Clone, Debug)]
pub(crate) struct Stamp {
    pub(crate) service: ServiceName,
    pub(crate) host: String,
    pub(crate) run: String,
    pub(crate) slot: Slot,
    pub(crate) fence: u64,
    pub(crate) attempt: u32,
    /// Measured from the start of the world.
    pub(crate) began: Duration,
    pub(crate) ended: Option<Duration>,
    /// Whether every node runs the slot separately.
    pub(crate) is_each_node: bool,
    is_rerun: bool,
    /// Whether a user has asked for the run, so that it has no slot.
    pub(crate) is_asked: bool,
    /// Set if the attempt runs a workflow step.
    pub(crate) step: Option<Step>,
}

/// All stamps of a world; cheap to clone.
#[derive(Clone)]
pub(crate) struct Stamps {
    stamps: Arc<Mutex<Vec<Stamp>>>,
    /// The slots at which a schedule had the scope `node` on some host.
    per_node: Arc<Mutex<BTreeSet<(ServiceName, Slot)>>>,
    start: Instant,
    trace: Trace,
}

impl Stamps {
    pub(crate) fn new(trace: Trace) -> Self {
        Self { stamps: Arc::default(), per_node: Arc::default(), start: Instant::now(), trace }
    }

    /// The time since the start of the world.
    pub(crate) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Records the start of an attempt. Returns the index of its stamp.
    pub(crate) fn begin(&self, host: &str, plan: &LaunchPlan) -> usize {
        let stamp = match read(host, plan, self.now()) {
            Ok(stamp) => stamp,
            Err(text) => panic!("{} on {host} was started with an environment without {text}", plan.instance),
        };
        let mut stamps = self.lock();
        let mut of_spec = stamps.iter().rev().filter(|earlier| earlier.service == stamp.service);
        let is_left_over = is_left_from_each_node(stamp.slot, of_spec.clone())
            || self.per_node().contains(&(stamp.service.clone(), stamp.slot));
        let verdict = of_spec.try_for_each(|earlier| {
            may_follow(earlier, &stamp, is_left_over).map_err(|text| format!("{text}: {stamp:?} after {earlier:?}"))
        });
        self.trace.verdict(Check::OneRunPerSlot, verdict);
        stamps.push(stamp);
        stamps.len() - 1
    }

    /// Records that a schedule has the scope `node` for a slot that is due `within` this time of now. No stamp shows
    /// the scope if none of its programs starts.
    pub(crate) fn note_per_node(&self, service: &ServiceName, within: Duration) {
        let now = self.now() + Duration::from_millis(EPOCH_MS.unsigned_abs());
        let second = (now + within).as_secs();
        if Duration::from_secs(second) + within >= now {
            self.per_node().insert((service.clone(), Slot(second)));
        }
    }

    /// Records the end of an attempt.
    pub(crate) fn end(&self, number: usize) {
        let now = self.now();
        self.lock()[number].ended.get_or_insert(now);
    }

    /// All stamps, oldest first.
    pub(crate) fn all(&self) -> Vec<Stamp> {
        self.lock().clone()
    }

    /// The stamps of one spec, oldest first.
    pub(crate) fn of(&self, service: &ServiceName) -> Vec<Stamp> {
        self.lock().iter().filter(|stamp| stamp.service == *service).cloned().collect()
    }

    fn per_node(&self) -> MutexGuard<'_, BTreeSet<(ServiceName, Slot)>> {
        self.per_node.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Stamp>> {
        self.stamps.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// Whether a slot may have been due before its spec changed from the scope `node` to `cluster`. It then runs the
/// current program on each node, so its stamps do not show its scope.
fn is_left_from_each_node<'a>(slot: Slot, mut newest_first: impl Iterator<Item = &'a Stamp>) -> bool {
    let due = Duration::from_secs(slot.0).saturating_sub(Duration::from_millis(EPOCH_MS.unsigned_abs()));
    newest_first.find(|it| it.is_each_node || it.began < due).is_some_and(|it| it.is_each_node)
}

/// Checks that two stamps of one spec are compatible.
fn may_follow(earlier: &Stamp, stamp: &Stamp, is_left_over: bool) -> Result<(), &'static str> {
    let is_same_series = !(earlier.is_each_node || is_left_over) || earlier.host == stamp.host;
    if earlier.fence == stamp.fence {
        return Err("one attempt was made twice");
    }
    if earlier.run != stamp.run {
        return if is_same_series && !earlier.is_asked && !stamp.is_asked && earlier.slot == stamp.slot {
            Err("a slot has two runs")
        } else {
            Ok(())
        };
    }
    match stamp {
        _ if earlier.slot != stamp.slot => Err("a run is of two slots"),
        _ if earlier.fence > stamp.fence || earlier.attempt >= stamp.attempt => {
            Err("an earlier attempt was made later")
        }
        _ if earlier.ended.is_none() && !stamp.is_rerun => Err("two attempts of a run are beside one another"),
        _ => Ok(()),
    }
}

fn read(host: &str, plan: &LaunchPlan, began: Duration) -> Result<Stamp, &'static str> {
    let env: BTreeMap<&str, &str> = plan.env.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let get = |name: &'static str| env.get(name).copied().ok_or(name);
    let number = |name: &'static str| get(name)?.parse::<u64>().map_err(|_| name);
    let scheduled = get("NARUN_JOB_SCHEDULED_TIME")?;
    let scheduled = DateTime::parse_from_rfc3339(scheduled).map_err(|_| "a time that was scheduled")?;
    Ok(Stamp {
        service: plan.instance.service.clone(),
        host: host.to_owned(),
        run: get("NARUN_RUN_ID")?.to_owned(),
        slot: Slot(u64::try_from(scheduled.timestamp()).map_err(|_| "a time after 1970")?),
        fence: number("NARUN_FENCE")?,
        attempt: u32::try_from(number("NARUN_JOB_ATTEMPT_NUMBER").or_else(|_| number("NARUN_JOB_ATTEMPT"))?)
            .map_err(|_| "a small number of attempts")?,
        began,
        ended: None,
        is_each_node: env.get(EACH_NODE.0) == Some(&EACH_NODE.1),
        is_asked: scheduled.timestamp_subsec_millis() > 0,
        is_rerun: env.get(RERUNS.0) == Some(&RERUNS.1),
        step: steps::step(plan),
    })
}
