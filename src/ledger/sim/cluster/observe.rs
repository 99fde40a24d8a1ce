//! What can be seen of the group: the members' health, and the state of the ledger.

use std::collections::BTreeSet;
use std::time::Duration;

use narun_core::ids::NodeKey;
use narun_ledger::machine::Machine;
use narun_ledger::question::LedgerStatus;
use narun_ledger::voters::Candidate;

use super::{SETTLED_WITHIN, SimCluster};
use crate::faults::FaultTarget;

impl SimCluster {
    /// The current targets for faults.
    pub(super) fn target(&self) -> FaultTarget {
        FaultTarget {
            hosts: self.hosts.len(),
            cron_jobs: self.catalog.cron_jobs.len(),
            members: self.members(),
            leader: self.leader().map(|(leader, _)| leader),
        }
    }

    fn members(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].is_member).collect()
    }

    /// Prints the group as each host sees it.
    pub(super) fn tell(&self) {
        for (number, host) in self.hosts.iter().enumerate() {
            let Some(process) = &host.process else { continue };
            let status = process.ledger.status().borrow().clone();
            let machine = process.ledger.machine();
            let sessions: Vec<_> = machine.sessions().map(|(_, node)| self.numbers(&[node])).collect();
            println!(
                "{:>7} host {number}: voters {:?} learners {:?} leader {:?} term {} applied {} time {} sessions {sessions:?}",
                self.now(),
                self.numbers(&status.voters),
                self.numbers(&status.learners),
                status.leader.map(|leader| self.numbers(&[leader])),
                status.term,
                status.applied,
                machine.time().0,
            );
        }
    }

    /// Reports to every host which members it can reach.
    pub(super) fn spread_updates(&mut self) {
        let cut: BTreeSet<(usize, usize)> = self.cuts.values().flatten().copied().collect();
        let sees = |a: usize, b: usize| !cut.contains(&(a, b)) && !cut.contains(&(b, a));
        let members = self.members();
        for (number, host) in self.hosts.iter().enumerate() {
            let Some(process) = &host.process else { continue };
            let candidate = |other: &usize| {
                let of = &self.hosts[*other];
                let is_reached = number == *other
                    || sees(number, *other)
                    || members.iter().any(|third| {
                        self.hosts[*third].down_since.is_none() && sees(number, *third) && sees(*third, *other)
                    });
                let down_for =
                    of.down_since.filter(|_| number != *other).map(|since| Duration::from_millis(self.now() - since));
                let down_for = if is_reached { down_for } else { down_for.or(Some(Duration::ZERO)) };
                Candidate { node: of.key, down_for, can_vote: true, is_leaving: false, reports_vote: false }
            };
            process.ledger.members(members.iter().map(candidate).collect());
        }
        let leader = self.leader();
        let status = leader.as_ref().map(|(_, status)| status);
        let (now, count) = (self.now(), members.len());
        let voters = status.map(|status| self.numbers(&status.voters));
        let mut history = self.lock();
        if let Some((leader, _)) = leader
            && history.leaders.last().is_none_or(|(_, before)| *before != leader)
        {
            history.leaders.push((now, leader));
        }
        if let Some(voters) = voters {
            history.see_voters(now, voters);
        }
        if history.members.last().is_none_or(|(_, before)| *before != count) {
            history.members.push((now, count));
        }
    }

    fn numbers(&self, nodes: &[NodeKey]) -> BTreeSet<usize> {
        (0..self.hosts.len()).filter(|host| nodes.contains(&self.hosts[*host].key)).collect()
    }

    /// Hosts that claim to be the leader.
    fn leaders(&self) -> BTreeSet<usize> {
        let leads = |host: &usize| {
            let process = self.hosts[*host].process.as_ref();
            process.is_some_and(|process| process.ledger.status().borrow().leader == Some(self.hosts[*host].key))
        };
        (0..self.hosts.len()).filter(leads).collect()
    }

    /// The claimed leader with the latest term.
    fn leader(&self) -> Option<(usize, LedgerStatus)> {
        let status = |host: usize| {
            let process = self.hosts[host].process.as_ref().expect("it leads");
            (host, process.ledger.status().borrow().clone())
        };
        self.leaders().into_iter().map(status).max_by_key(|(_, status)| status.term)
    }

    /// The state machines of all voters.
    fn machines(&self) -> Vec<(usize, Machine)> {
        let voters = self.leader().map(|(_, status)| self.numbers(&status.voters)).unwrap_or_default();
        let machine = |host: usize| {
            let process = self.hosts[host].process.as_ref()?;
            Some((host, process.ledger.machine()))
        };
        voters.into_iter().filter_map(machine).collect()
    }

    /// The voters' state machines once all have applied the same entries, or as they are after a timeout.
    pub(crate) async fn settled_machines(&mut self) -> Vec<(usize, Machine)> {
        for _ in 0..SETTLED_WITHIN {
            let machines = self.machines();
            let applied: BTreeSet<u64> = machines.iter().map(|(_, machine)| machine.applied()).collect();
            if applied.len() == 1 {
                return machines;
            }
            let next = self.now() + 10;
            self.live_until(next).await;
        }
        self.machines()
    }
}
