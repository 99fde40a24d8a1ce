//! Freezes the processes of an instance for the last pass of a snapshot. Shell.
//!
//! The keeper thaws the instance by itself when the time limit passes, the node disconnects, or the instance is stopped
//! or started. The response to the node's later thaw then says so, and the node discards the snapshot.

use std::time::{Duration, Instant};

use narun_core::ids::{InstanceId, RunId};
use narun_core::shell_error::ShellError;

use super::Keeper;
use crate::keeper::message::Event;

/// The polling interval until all processes are frozen. The kernel delays its notification by up to 10 ms.
const FROZEN_RECHECK: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) enum Freeze {
    Active {
        /// The request that is answered once every process is frozen.
        waiting: Option<RunId>,
        since: Instant,
        limit: Duration,
    },
    /// The keeper has thawed the instance, for this reason.
    Broken(String),
}

impl Keeper {
    pub(super) fn freeze(&mut self, name: RunId, instance: InstanceId, limit: Duration) {
        let frozen = self.set_frozen(&instance, true);
        self.freezes.insert(instance.clone(), Freeze::Active { waiting: Some(name), since: Instant::now(), limit });
        if let Err(error) = frozen {
            self.break_freeze(&instance, error.to_string());
        }
    }

    pub(super) fn thaw(&mut self, name: RunId, instance: &InstanceId) {
        let error = match self.freezes.remove(instance) {
            Some(Freeze::Active { waiting: None, .. }) => self.set_frozen(instance, false).err(),
            Some(Freeze::Active { .. }) => {
                self.set_frozen(instance, false).err().or(Some(ShellError::permanent("the instance was never frozen")))
            }
            Some(Freeze::Broken(why)) => Some(ShellError::Temporary(why)),
            None => Some(ShellError::temporary("the node lost its connection to the keeper during the freeze")),
        };
        self.tell(Event::Checked { run: name, error: error.map(|error| error.to_string()), ended: None });
    }

    /// Thaws an instance ahead of the node's request, if it is frozen.
    pub(super) fn break_freeze(&mut self, instance: &InstanceId, why: impl Into<String>) {
        let Some(&Freeze::Active { waiting, .. }) = self.freezes.get(instance) else { return };
        let why = why.into();
        let error = self.set_frozen(instance, false).err();
        tracing::warn!(%instance, why, ?error, "thawed early");
        if let Some(run) = waiting {
            self.tell(Event::Checked { run, error: Some(why.clone()), ended: None });
        }
        self.freezes.insert(instance.clone(), Freeze::Broken(why));
    }

    pub(super) fn break_freezes(&mut self, why: &str) {
        for instance in self.freezes.keys().cloned().collect::<Vec<_>>() {
            self.break_freeze(&instance, why);
        }
    }

    /// Confirms the freezes that have taken effect, and ends those that have reached their limit.
    pub(super) fn watch_freezes(&mut self, now: Instant) {
        for instance in self.freezes.keys().cloned().collect::<Vec<_>>() {
            let Some(&Freeze::Active { waiting, since, limit }) = self.freezes.get(&instance) else { continue };
            let mut runs = self.instances.values().filter(|one| one.plan().instance == instance && one.is_alive());
            if now >= since + limit {
                let why = format!("the freeze took longer than `freezeMaxSeconds` ({} s)", limit.as_secs());
                self.break_freeze(&instance, why);
            } else if let Some(run) = waiting.filter(|_| runs.all(|one| one.is_frozen())) {
                self.freezes.insert(instance, Freeze::Active { waiting: None, since, limit });
                self.tell(Event::Checked { run, error: None, ended: None });
            }
        }
    }

    pub(super) fn next_freeze_deadline(&self) -> Option<Instant> {
        let deadlines = self.freezes.values().filter_map(|freeze| match freeze {
            Freeze::Active { waiting: Some(_), .. } => Some(Instant::now() + FROZEN_RECHECK),
            Freeze::Active { since, limit, .. } => Some(*since + *limit),
            Freeze::Broken(_) => None,
        });
        deadlines.min()
    }

    /// Covers the commands that run alongside the instance. Tries all runs, and returns the first error.
    fn set_frozen(&mut self, instance: &InstanceId, is_frozen: bool) -> Result<(), ShellError> {
        let runs = self.instances.values_mut().filter(|one| one.plan().instance == *instance && one.is_alive());
        let results: Vec<_> = runs.map(|one| one.set_frozen(is_frozen)).collect();
        results.into_iter().collect()
    }
}
