//! Injects the faults.

use std::sync::atomic::Ordering;

use rand::RngExt;

use super::{Event, SimCluster};
use crate::faults::Fault;
use crate::history::Affected;

impl SimCluster {
    pub(super) async fn inject(&mut self, fault: Fault) {
        self.lock().count(fault.name());
        if std::env::var_os("NARUN_SIM_TRACE").is_some() {
            println!("{:>7} {fault:?}", self.now());
        }
        match fault {
            Fault::Crash { host, down } => self.crash(host, false, down).await,
            Fault::PowerCut { host, down } => self.crash(host, true, down).await,
            Fault::TornWrite { host, operations, down } => {
                if self.hosts[host].process.is_some() {
                    self.hosts[host].disk.cut_after(operations);
                    let (boot_id, until) = (self.hosts[host].boot_id, self.now() + 3_000);
                    self.incident(Affected::Host(host), 3_500 + down);
                    self.note(20, Event::Watch { host, boot_id, down, until });
                }
            }
            Fault::Step { host, steps, with_power, down } => {
                if let Some(process) = &self.hosts[host].process {
                    *process.steps_left.lock() = Some(steps);
                    self.step_limits.insert(host, (with_power, down));
                }
            }
            Fault::Blackout { down } => {
                for host in 0..self.hosts.len() {
                    self.crash(host, true, down).await;
                }
            }
            Fault::Outage { hosts, with_power, down } => {
                for host in hosts {
                    self.crash(host, with_power, down).await;
                }
            }
            Fault::Cut { ways, span } => {
                self.incident(Affected::Ways(ways.clone()), span);
                self.noted += 1;
                let cut = self.noted;
                self.cuts.insert(cut, ways);
                self.lay_cuts();
                self.note(span, Event::Heal { cut });
            }
            Fault::Pause { host, span } => {
                let of = &mut self.hosts[host];
                if let Some(process) = of.process.as_ref().filter(|_| !of.is_paused) {
                    process.gate.shut();
                    of.is_paused = true;
                    of.down_since = Some(of.clock.moment());
                    let boot_id = of.boot_id;
                    self.incident(Affected::Host(host), span);
                    self.note(span, Event::GoOn { host, boot_id });
                }
            }
            Fault::Clock { host, ahead, span } => {
                if self.hosts[host].clock.ahead() == 0 {
                    self.incident(Affected::Host(host), span);
                    self.incident(Affected::Clock, span);
                    // Two clocks can make the median run ahead. All schedules then wait until that time has come.
                    let others = self.hosts.iter().map(|other| other.clock.ahead()).max().unwrap_or(0);
                    if let Ok(lead @ 1..) = u64::try_from(others.min(ahead)) {
                        (0..self.hosts.len()).for_each(|host| self.incident(Affected::Host(host), span + lead));
                    }
                    self.set_clock(host, ahead);
                    self.note(span, Event::ClockWell { host });
                }
            }
            Fault::MessageFaults { messages, span } => {
                self.incident(Affected::MessageFaults, span);
                self.fabric.lock().faults = messages;
                self.note(span, Event::Clear);
            }
            Fault::SlowDisks { hosts, pause, span } => {
                for host in hosts {
                    self.incident(Affected::Host(host), span + pause / 500);
                    self.hosts[host].disk_pause.store(pause, Ordering::Relaxed);
                    self.note(span, Event::DiskWell { host });
                }
            }
            Fault::Redeploy { cron_job } => {
                if self.catalog.cron_jobs[cron_job].now().spec.is_some() {
                    let (spec, now) = (self.catalog.revised(cron_job, &mut self.random), self.now());
                    self.catalog.change(cron_job, now, Some(spec));
                    self.publish();
                }
            }
            Fault::Delete { cron_job, back_after } => {
                if self.catalog.cron_jobs[cron_job].now().spec.is_some() {
                    let now = self.now();
                    self.catalog.change(cron_job, now, None);
                    self.publish();
                    self.note(back_after, Event::Back { cron_job });
                }
            }
            Fault::Drain { host, span } => {
                if self.drained.insert(host) {
                    self.publish();
                    self.note(span, Event::Uncordon { host });
                }
            }
            Fault::Constrain { cron_job, to, span } => {
                if self.constrained.insert(cron_job, to).is_none() {
                    self.note(span, Event::Free { cron_job });
                }
                self.publish();
            }
            Fault::ReplaceMember => self.replace_member().await,
        }
    }

    /// A member is removed, and the spare host joins.
    async fn replace_member(&mut self) {
        let Some(comes) = (0..self.hosts.len()).find(|host| self.hosts[*host].boot_id == 0) else { return };
        let goes = self.random.random_range(0..self.setup.members);
        self.hosts[comes].is_member = true;
        self.start(comes).await;
        self.hosts[goes].is_member = false;
        self.spread_updates();
        self.publish();
        // The node exits when it learns of its removal.
        self.note(3_000, Event::Gone { host: goes });
    }
}
