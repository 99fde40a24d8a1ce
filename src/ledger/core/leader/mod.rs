//! The leader's work outside the log: it expires sessions, assigns leases and keeps time. Pure.
//!
//! None of this state is replicated, and it need not be. Every proposal goes through the log, so a leader that
//! misjudges only delays runs or moves leases needlessly; no slot gets two runs.
//!
//! Each new leader starts with a fresh [`Leader`]. `renewals` tracks which sessions are alive, `clocks` which wall
//! clocks can be trusted, `assignment` which node should hold which lease and which cron jobs are deleted,
//! `edits` where the boundary of an edited schedule is, `distribution` which node gets which job, and `progress` which
//! workflow steps are next.

mod assignment;
mod clocks;
mod distribution;
mod edits;
mod progress;
mod renewals;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::NodeKey;
use narun_core::time::{Mono, Now, Wall};

use self::assignment::Assignment;
use self::clocks::Clocks;
use self::distribution::Distribution;
use self::edits::Edits;
use self::progress::Progress;
use self::renewals::Renewals;
use crate::command::{Command, CronKey, LeaseKey, SessionId};
use crate::job::Offer;
use crate::machine::Machine;
use crate::rules::Rules;
use crate::time::LedgerTime;
use crate::timetable::Timetable;

pub use self::renewals::{SESSION_TTL, SINGLETON_TTL};

/// How far ahead of the voters' time a slot may be decided: the maximum clock skew of a lease holder.
pub const EARLY_MAX: Duration = Duration::from_secs(2);

/// Delay before an unapplied proposal is repeated. Even a busy disk commits faster, and applying a proposal twice is
/// harmless.
const PROPOSE_AGAIN: Duration = Duration::from_secs(1);

/// Maximum cron jobs forgotten per round. Nothing waits for this.
const FORGETS_MAX: usize = 500;

/// The desired lease holders, as the engine derives them from the catalog and the roster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Wants {
    /// Changes with the content. 0 while nothing is known; then no lease moves and no cron job counts as deleted.
    pub version: u64,
    /// All leases that should exist. A cron job that is missing here was deleted.
    pub leases: BTreeMap<LeaseKey, Wanted>,
    /// The timetables of specs and workflows that are deleted or no longer scheduled, oldest first. No key has a node.
    pub ended: BTreeMap<CronKey, Arc<[Deployed]>>,
    /// The latest rules that every member has.
    pub rules: Rules,
    /// How long to wait for a node without a session before its attempts are lost. `None` changes nothing.
    pub grace: Option<Duration>,
}

impl Wants {
    /// The wanted cron jobs of the spec or workflow that `key` belongs to.
    fn of_schedule<'a>(&'a self, key: &'a CronKey) -> impl Iterator<Item = (&'a CronKey, &'a Wanted)> {
        self.leases.range(LeaseKey::Cron(CronKey { node: None, ..key.clone() })..).map_while(|(lease, wanted)| {
            match lease {
                LeaseKey::Cron(other) if other.is_of_same_schedule(key) => Some((other, wanted)),
                _ => None,
            }
        })
    }
}

/// The candidates for one lease.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Wanted {
    /// The eligible nodes, in order of preference.
    pub nodes: Vec<NodeKey>,
    /// When the spec got its timetable and its scope, by the deploying node's clock.
    pub since: Wall,
    pub slots: WantedSlots,
    /// When the spec got its scope, and with `cronScope: node` its nodes. A cron job that is new, or deployed again
    /// after deletion, runs no earlier slot.
    pub scoped_since: Wall,
    /// The timetables that the spec had before, even before a deletion, oldest first. A leader misses some of them if
    /// the spec is edited repeatedly while there is no majority.
    pub earlier: Vec<Deployed>,
}

/// A timetable that a spec has had.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Deployed {
    pub at: Wall,
    pub timetable: Arc<Timetable>,
    /// Whether the spec had `cronScope: node`.
    pub is_per_node: bool,
}

/// The slots of a lease's cron job.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum WantedSlots {
    /// The lease is a singleton's, or this version cannot read the spec.
    #[default]
    Unknown,
    /// The cron job runs only on request.
    None,
    By(Arc<Timetable>),
}

/// The state of one leader since its election.
#[derive(Debug)]
pub struct Leader {
    /// A reading of this host's clock and the ledger time at that moment.
    base: (Mono, LedgerTime),
    renewals: Renewals,
    clocks: Clocks,
    assignment: Assignment,
    edits: Edits,
    distribution: Distribution,
    progress: Progress,
    /// When a [`Command::Tick`], an upgrade, a grace period and [`Command::Forget`]s were last proposed.
    ticked: Option<Mono>,
    upgraded: Option<Mono>,
    graced: Option<Mono>,
    forgot: Option<Mono>,
}

impl Leader {
    /// All committed entries must already be applied to `machine`. Every session gets a full [`SESSION_TTL`].
    pub fn begin(now: Mono, machine: &Machine) -> Self {
        Self {
            base: (now, machine.time()),
            renewals: Renewals::begin(now, machine),
            clocks: Clocks::default(),
            assignment: Assignment::default(),
            edits: Edits::default(),
            distribution: Distribution::default(),
            progress: Progress::default(),
            ticked: None,
            upgraded: None,
            graced: None,
            forgot: None,
        }
    }

    /// Records that the previous leader fell silent. Its cron leases move unless it renews its session first. The
    /// session keeps its full TTL, and with it the node's singletons and runs.
    pub fn note_silent(&mut self, node: &NodeKey, machine: &Machine) {
        if let Some(session) = machine.session_of(node) {
            self.renewals.note_silent(session);
        }
    }

    /// The ledger time for a new command: the time of the last command before this leader, plus the time elapsed since.
    pub fn stamp(&self, now: Mono, machine: &Machine) -> LedgerTime {
        let (began, base) = self.base;
        (base + now.since(began)).max(machine.time())
    }

    /// Renews a session. Returns false if the session has ended or is being closed.
    pub fn renew(&mut self, session: SessionId, wall: Wall, now: Now, machine: &Machine) -> bool {
        let Some(node) = machine.session(session) else { return false };
        let is_renewed = self.renewals.renew(session, now.mono);
        if is_renewed {
            self.clocks.note(node, wall, now.mono);
        }
        is_renewed
    }

    /// Records which jobs the session's node is ready to run.
    pub fn take_offer(&mut self, session: SessionId, offer: Option<&Offer>) {
        self.distribution.take_offer(session, offer);
    }

    /// Assigns queued jobs to nodes. Call whenever jobs or offers change. Cheap if there is nothing to assign.
    pub fn give_out(&mut self, now: Mono, machine: &Machine) -> Option<Command> {
        self.distribution.due(now, machine, &self.renewals)
    }

    /// Starts workflow steps. Call whenever workflow runs change. Cheap if there is nothing to start.
    pub fn advance(&mut self, now: Mono, machine: &Machine) -> Option<Command> {
        self.progress.due(now, machine)
    }

    /// Records that this host is running. Call every 200 ms, even if nothing can be proposed. A gap of half a second
    /// means that the host was paused and missed renewals, so all sessions get a full [`SESSION_TTL`].
    pub fn beat(&mut self, now: Mono) {
        self.renewals.beat(now);
    }

    /// Returns the commands to propose. Call every 200 ms, unless the previous round is still pending. Includes a
    /// [`Leader::beat`]. Cheap if nothing has changed.
    pub fn due(&mut self, now: Now, machine: &Machine, wants: &Wants, voters: &BTreeSet<NodeKey>) -> Vec<Command> {
        let (mono, time) = (now.mono, self.stamp(now.mono, machine));
        self.renewals.beat(mono);
        self.renewals.follow(mono, machine);
        self.clocks.keep(|node| machine.session_of(node).is_some());
        self.clocks.judge(voters, mono.since(self.base.0));
        self.clocks.note_own(now.wall, mono);

        let mut commands = self.renewals.overdue(mono, machine);
        if machine.is_due(time) && is_to_propose(&mut self.ticked, mono) {
            commands.push(Command::Tick);
        }
        if wants.rules > machine.rules() && is_to_propose(&mut self.upgraded, mono) {
            commands.push(if wants.rules == Rules::V0_13 { Command::Upgrade } else { Command::UpgradeTo(wants.rules) });
        }
        if let Some(grace) = wants.grace.filter(|grace| *grace != machine.grace() && machine.rules() >= Rules::V0_14)
            && is_to_propose(&mut self.graced, mono)
        {
            commands.push(Command::SetGrace { seconds: grace.as_secs() });
        }
        // A new cron job has its timetable before it has a holder.
        commands.extend(self.edits.due(mono, mono.since(self.base.0), machine, wants, &self.clocks));
        commands.extend(self.assignment.due(mono, machine, wants, &self.renewals, &self.clocks));
        commands.extend(self.advance(mono, machine));
        commands.extend(self.give_out(mono, machine));
        let mut forgettable = machine.forgettable(time).take(FORGETS_MAX).peekable();
        if forgettable.peek().is_some() && is_to_propose(&mut self.forgot, mono) {
            commands.extend(forgettable.map(|cron_job| Command::Forget { cron_job: cron_job.clone() }));
        }
        commands
    }

    /// The voters' time, which decides which slots are due. `None` until a majority of their clocks is known.
    pub fn calendar(&self, now: Mono) -> Option<Wall> {
        self.clocks.calendar(now)
    }

    /// Milliseconds by which a node's clock is ahead of the voters' median. `None` unless the skew costs the node its
    /// leases.
    pub fn clock_ahead(&self, node: &NodeKey) -> Option<i64> {
        self.clocks.ahead(node)
    }

    /// Whether this host's clock is near enough to the voters' median to lead. True while that is unknown.
    pub fn is_clock_good(&self, now: Now) -> bool {
        self.clocks.is_own_good(now.wall, now.mono)
    }
}

/// Whether a command decides slots that are not yet due at `calendar` ([`Leader::calendar`]), or decides slots while
/// `calendar` is unknown. Checking `upto` is enough, because the state machine rejects later slots. A claim for a
/// manual run decides no slot.
pub fn is_early(command: &Command, calendar: Option<Wall>) -> bool {
    let slot = match command {
        Command::Decide(decide) if decide.upto != decide.cursor => decide.upto,
        Command::StartWorkflowRun(new) => match new.slot {
            Some(slot) => slot,
            None => return false,
        },
        _ => return false,
    };
    let is_due = |wall: Wall| slot.wall() <= wall.plus(EARLY_MAX);
    !bug!(EarlyClaimTaken) && !calendar.is_some_and(is_due)
}

/// Whether to propose something that is due: it has not been proposed, or the proposal is so old that it must have
/// failed.
fn is_to_propose(proposed: &mut Option<Mono>, now: Mono) -> bool {
    let is_waited_for = proposed.is_some_and(|at| now.since(at) < PROPOSE_AGAIN);
    if !is_waited_for {
        *proposed = Some(now);
    }
    !is_waited_for
}
