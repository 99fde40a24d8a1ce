//! Assigns jobs to nodes. Pure.
//!
//! Each node reports how many jobs it accepts and which classes it can run. Jobs are assigned by priority, then in
//! submission order, each to the node with the most free capacity. One entry assigns many jobs, and its index is their
//! fence. A node learns of its jobs at once, through its pending `Await` request.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use narun_core::time::Mono;

use super::PROPOSE_AGAIN;
use super::renewals::Renewals;
use crate::command::{Command, SessionId};
use crate::job::{JobClass, JobGrant, Offer};
use crate::machine::Machine;

/// Maximum jobs assigned by one command: a few tens of kilobytes in the log.
const GRANTS_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub(super) struct Distribution {
    offers: BTreeMap<SessionId, Ready>,
    /// [`Machine::sessions_changed`] when the offers of closed sessions were last dropped.
    sessions_changed: u64,
    /// The last proposal, kept until all its jobs are assigned.
    proposed: Option<(Mono, Vec<JobGrant>)>,
}

/// A node's capacity and the classes that it can run.
#[derive(Debug)]
struct Ready {
    slots: usize,
    able: BTreeSet<JobClass>,
}

impl Distribution {
    pub(super) fn take_offer(&mut self, session: SessionId, offer: Option<&Offer>) {
        match offer.filter(|offer| offer.slots > 0) {
            Some(offer) => {
                let slots = usize::try_from(offer.slots).unwrap_or(usize::MAX);
                self.offers.insert(session, Ready { slots, able: offer.able.iter().copied().collect() });
            }
            None => drop(self.offers.remove(&session)),
        }
    }

    pub(super) fn due(&mut self, now: Mono, machine: &Machine, renewals: &Renewals) -> Option<Command> {
        if let Some((at, grants)) = &self.proposed {
            let is_open = grants.iter().any(|grant| machine.does_job_wait(&grant.job));
            // Until the proposal is applied, the nodes' free capacity is unknown.
            if is_open && now.since(*at) < PROPOSE_AGAIN {
                return None;
            }
            self.proposed = None;
        }
        if std::mem::replace(&mut self.sessions_changed, machine.sessions_changed()) != machine.sessions_changed() {
            self.offers.retain(|session, _| machine.session(*session).is_some());
        }
        let grants = self.choose(machine, renewals);
        if grants.is_empty() {
            return None;
        }
        self.proposed = Some((now, grants.clone()));
        Some(Command::AssignJobs { grants })
    }

    fn choose(&self, machine: &Machine, renewals: &Renewals) -> Vec<JobGrant> {
        let mut lines: Vec<_> = machine.lines().map(|line| (line.class, line.places.iter())).collect();
        // Every renewal leads here, so an idle cluster must not cost a pass over its nodes.
        if lines.is_empty() {
            return Vec::new();
        }
        let free = |(session, ready): (&SessionId, &Ready)| {
            let free = ready.slots.saturating_sub(machine.jobs_of(*session)?);
            (free > 0 && renewals.is_here(*session)).then_some((*session, free))
        };
        let mut free: BTreeMap<SessionId, usize> = self.offers.iter().filter_map(free).collect();
        if free.is_empty() {
            return Vec::new();
        }
        let mut first = BinaryHeap::new();
        for (line, (_, places)) in lines.iter_mut().enumerate() {
            first.extend(places.next().map(|place| Reverse((place, line))));
        }
        let mut grants = Vec::new();
        while let Some(Reverse(((.., job), line))) = first.pop()
            && grants.len() < GRANTS_MAX
        {
            let (class, places) = &mut lines[line];
            // If one job of a line is pinned to a node, all are pinned to that node.
            let pin = machine.node_of_job(job);
            let able = free.iter_mut().filter(|(session, _)| {
                self.offers[session].able.contains(class) && (pin.is_none() || machine.session(**session) == pin)
            });
            // No node has capacity for the remaining jobs of this line either.
            let Some((session, places_left)) = able.max_by_key(|(_, free)| **free) else { continue };
            grants.push(JobGrant { job: *job, session: *session });
            *places_left -= 1;
            if *places_left == 0 {
                let session = *session;
                free.remove(&session);
            }
            first.extend(places.next().map(|place| Reverse((place, line))));
        }
        grants
    }
}
