//! Decides which node should hold which lease, and which cron jobs are deleted. Pure.
//!
//! All leases are scanned only after something they depend on has changed. Between scans, a round examines only the
//! leases that must move.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::ids::NodeKey;
use narun_core::time::Mono;

use super::clocks::{ClockStatus, Clocks};
use super::renewals::Renewals;
use super::{PROPOSE_AGAIN, Wanted, WantedSlots, Wants, is_to_propose};
use crate::command::{Command, CronKey, LeaseKey, SessionId};
use crate::machine::Machine;
use crate::time::Slot;

/// Maximum leases moved per round. 10,000 leases move within half a second, in batches of a few hundred kilobytes.
pub(super) const GRANTS_MAX: usize = 2_000;

/// How long a spec must be missing before its cron job counts as deleted. A new leader's catalog may be stale.
pub(super) const ABSENT_FOR: Duration = Duration::from_secs(10);

/// Pending lease moves and retirements.
#[derive(Debug, Default)]
pub(super) struct Assignment {
    /// What the last scan was based on.
    basis: Option<Basis>,
    /// When all leases were last scanned.
    scanned: Mono,
    /// Leases that must move, and when the move was last proposed.
    misplaced: BTreeMap<LeaseKey, Option<Mono>>,
    /// Cron jobs without a spec: since when, and when their retirement was last proposed.
    absent: BTreeMap<CronKey, (Mono, Option<Mono>)>,
    /// The cron jobs of a spec's former scope that need a holder for the slots before the change.
    former: BTreeMap<LeaseKey, Wanted>,
}

/// The versions of everything that decides who should hold which lease.
#[derive(Clone, PartialEq, Debug)]
struct Basis {
    wants: u64,
    sessions: u64,
    late: Vec<SessionId>,
    clocks: u64,
    leases: u64,
    is_upgraded: bool,
}

impl Assignment {
    pub(super) fn due(
        &mut self,
        now: Mono,
        machine: &Machine,
        wants: &Wants,
        renewals: &Renewals,
        clocks: &Clocks,
    ) -> Vec<Command> {
        if wants.version == 0 {
            return Vec::new();
        }
        let choice = Choice { machine, renewals, clocks };
        let basis = Basis {
            wants: wants.version,
            sessions: machine.sessions_changed(),
            late: renewals.late(),
            clocks: clocks.version(),
            leases: machine.leases_changed(),
            is_upgraded: machine.is_upgraded(),
        };
        if self.is_stale(now, &basis) {
            self.scan(now, wants, &choice);
            self.basis = Some(basis);
        }
        let mut commands = self.moves(now, wants, &choice);
        commands.extend(self.retirements(now, machine));
        commands
    }

    #[cfg(test)]
    pub(super) fn scanned(&self) -> Mono {
        self.scanned
    }

    /// Whether to scan all leases. While moves are pending, changes of the leases alone are expected and need no scan.
    fn is_stale(&self, now: Mono, basis: &Basis) -> bool {
        let Some(before) = &self.basis else { return true };
        let is_other = *before != Basis { leases: before.leases, ..basis.clone() };
        let are_moves_over = self.misplaced.is_empty() || now.since(self.scanned) >= PROPOSE_AGAIN;
        is_other || (before.leases != basis.leases && are_moves_over)
    }

    fn scan(&mut self, now: Mono, wants: &Wants, choice: &Choice<'_>) {
        self.scanned = now;
        let (mut absent, machine) = (BTreeMap::new(), choice.machine);
        self.former.clear();
        for cron_job in machine.cron_jobs() {
            let lease = LeaseKey::Cron(cron_job.clone());
            if wants.leases.contains_key(&lease) {
                continue;
            }
            if machine.has_spec(cron_job) {
                absent.insert(cron_job.clone(), self.absent.get(cron_job).copied().unwrap_or((now, None)));
            }
            if has_undecided_slots(cron_job, machine) {
                self.former.extend(of_former_scope(cron_job, wants).map(|wanted| (lease, wanted)));
            }
        }
        self.absent = absent;
        let misplaced =
            wants.leases.iter().chain(&self.former).filter(|(lease, wanted)| choice.of(lease, wanted).is_some());
        self.misplaced =
            misplaced.map(|(lease, _)| (lease.clone(), self.misplaced.get(lease).copied().flatten())).collect();
    }

    /// Returns the next lease moves, and drops completed moves from the list.
    fn moves(&mut self, now: Mono, wants: &Wants, choice: &Choice<'_>) -> Vec<Command> {
        let mut grants = Vec::new();
        self.misplaced.retain(|lease, proposed| {
            let Some(wanted) = wants.leases.get(lease).or(self.former.get(lease)) else { return false };
            let Some(to) = choice.of(lease, wanted) else { return false };
            if grants.len() < GRANTS_MAX && is_to_propose(proposed, now) {
                let begin = choice.clocks.begin(Slot::at(wanted.since), now);
                grants.push(Command::Grant { lease: lease.clone(), to, begin });
            }
            true
        });
        grants
    }

    fn retirements(&mut self, now: Mono, machine: &Machine) -> Vec<Command> {
        self.absent.retain(|cron_job, _| machine.has_spec(cron_job));
        let due = self.absent.iter_mut().filter_map(|(cron_job, (since, proposed))| {
            let lease = LeaseKey::Cron(cron_job.clone());
            let is_deciding = self.former.contains_key(&lease)
                && machine.holder(&lease).is_some()
                && has_undecided_slots(cron_job, machine);
            let is_due = now.since(*since) >= ABSENT_FOR && !is_deciding && is_to_propose(proposed, now);
            is_due.then(|| Command::Retire { cron_job: cron_job.clone() })
        });
        due.take(GRANTS_MAX).collect()
    }
}

fn has_undecided_slots(key: &CronKey, machine: &Machine) -> bool {
    machine.timeline(key).is_some_and(|timeline| timeline.current.is_some() || !timeline.earlier.is_empty())
}

/// The candidates for an unwanted cron job, if its spec now has the other scope.
fn of_former_scope(key: &CronKey, wants: &Wants) -> Option<Wanted> {
    let others = wants.of_schedule(key).filter(|(other, _)| other.node.is_some() != key.node.is_some());
    let mut others = others.filter(|(_, wanted)| matches!(wanted.slots, WantedSlots::By(_))).peekable();
    let since = others.peek()?.1.since;
    let nodes = key.node.map_or_else(|| others.filter_map(|(other, _)| other.node).collect(), |node| vec![node]);
    Some(Wanted { nodes, since, ..Wanted::default() })
}

/// The inputs that decide which session should hold a lease.
struct Choice<'a> {
    machine: &'a Machine,
    renewals: &'a Renewals,
    clocks: &'a Clocks,
}

impl Choice<'_> {
    /// Returns the new holder of the lease, `Some(None)` to revoke it, or `None` to leave it unchanged.
    fn of(&self, lease: &LeaseKey, wanted: &Wanted) -> Option<Option<SessionId>> {
        if matches!(lease, LeaseKey::Cron(key) if key.is_workflow) && !self.machine.is_upgraded() {
            return None;
        }
        let holder = self.machine.holder(lease);
        // The cursor, not the lease, keeps a slot from running twice, so a cron lease may move while its session is
        // open.
        if matches!(lease, LeaseKey::Cron(_)) && holder.is_some_and(|holder| self.renewals.is_silent(holder)) {
            return self.successor(wanted).map(Some);
        }
        let best = wanted.nodes.iter().find_map(|node| self.fit(node, holder));
        let is_well = match (lease, holder, best) {
            (_, holder, Some(best)) if holder == Some(best) => true,
            // The holder must first release the lease or lose its session.
            (LeaseKey::Singleton(_), Some(_), _) => true,
            (_, Some(_), _) if bug!(LeaseNeverMoved) => true,
            (_, _, Some(_)) => false,
            // No node is eligible. The current holder keeps the lease and records missed slots, unless its clock is
            // wrong.
            (_, Some(holder), None) => {
                self.machine.session(holder).is_none_or(|node| self.clocks.of(&node) != ClockStatus::Off)
            }
            (_, None, None) => true,
        };
        (!is_well).then_some(best)
    }

    /// The session that takes over from a silent holder: that of the next candidate, once its clock is known. A later
    /// candidate may lack the binary, and would lose the lease again at the next round.
    fn successor(&self, wanted: &Wanted) -> Option<SessionId> {
        let is_present = |session| self.renewals.is_here(session) && !self.renewals.is_silent(session);
        let is_next = |node: &&NodeKey| {
            self.machine.session_of(node).is_some_and(is_present) && self.clocks.of(node) != ClockStatus::Off
        };
        self.fit(wanted.nodes.iter().find(is_next)?, None)
    }

    /// The session of a node, if it may hold leases. A node whose clock is unknown keeps its leases and gets no new
    /// ones.
    fn fit(&self, node: &NodeKey, holder: Option<SessionId>) -> Option<SessionId> {
        let session = self.machine.session_of(node).filter(|session| self.renewals.is_here(*session))?;
        let is_fit = match self.clocks.of(node) {
            ClockStatus::Good => true,
            ClockStatus::Unknown => holder == Some(session),
            ClockStatus::Off => false,
        };
        is_fit.then_some(session)
    }
}
