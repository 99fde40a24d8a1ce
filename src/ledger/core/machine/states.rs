//! Locks states, and orders their versions. Pure.
//!
//! The lock of a step lapses when the step's attempt ends, however that happens. A step releases the lock of an apply
//! only once its changes are saved, so a lapsed one marks the state as possibly incomplete.

use std::collections::BTreeMap;

use narun_core::ids::StateName;

use super::{Entry, Machine};
use crate::command::{CommandError, Reply};
use crate::runner::attempt_of;
use crate::states::{StateChange, StateConflict, StateLock, StateRow, StepAttempt};

/// Maximum number of states, and of deleted states whose last number is remembered. One response lists them all.
pub const STATES_MAX: usize = 1_000;

impl Machine {
    pub(super) fn change_state(
        &mut self,
        entry: Entry,
        name: &StateName,
        change: &StateChange,
    ) -> Result<Reply, CommandError> {
        let mut row = self.state.states.get(name).cloned().unwrap_or_default();
        let was_in_use = self.is_in_use(&row);
        let holder = row.lock.as_ref().and_then(|lock| lock.step);
        let conflict = self.changed_state(&mut row, change).err();
        if conflict.is_none() {
            let in_use = || self.state.states.values().filter(|row| self.is_in_use(row)).count();
            if !was_in_use && self.is_in_use(&row) && in_use() >= STATES_MAX {
                return Err(CommandError::Full);
            }
            let is_displaced = |step: &StepAttempt| {
                let is_own = matches!(change, StateChange::Release { step: by, .. } if by == step);
                !is_own && row.lock.as_ref().and_then(|lock| lock.step) != Some(*step)
            };
            if let Some(step) = holder.filter(is_displaced) {
                self.supersede_job(entry, &step.job);
            }
            row.changed = entry.index;
            match row.number == 0 && row.lock.is_none() && row.interrupted.is_none() {
                true => self.state.states.remove(name),
                false => self.state.states.insert(name.clone(), row.clone()),
            };
            self.forget_unused_state();
        }
        Ok(Reply::State(Box::new(self.reported(&row)), conflict))
    }

    fn changed_state(&self, row: &mut StateRow, change: &StateChange) -> Result<(), StateConflict> {
        let holder = row.lock.as_ref().filter(|lock| self.is_held(lock)).map(|lock| lock.id.clone());
        let is_held_by_other = |id: &String| holder.as_ref().is_some_and(|holder| holder != id);
        row.interrupted = self.interrupted(row).cloned();
        match change {
            StateChange::Lock(StateLock { id, .. }) | StateChange::Unlock(Some(id)) if is_held_by_other(id) => {
                return Err(StateConflict::Locked);
            }
            StateChange::Lock(lock) => row.lock = Some(lock.clone()),
            StateChange::Unlock(id) => {
                row.lock.take_if(|lock| id.as_ref().is_none_or(|id| lock.id == *id));
                row.interrupted.take_if(|lock| id.as_ref() == Some(&lock.id));
            }
            StateChange::Release { step, id } => {
                let is_own =
                    |lock: &mut StateLock| lock.step == Some(*step) && id.as_ref().is_none_or(|id| lock.id == *id);
                row.lock.take_if(is_own);
                row.interrupted.take_if(is_own);
            }
            StateChange::Write { number, version, .. }
                if *number == row.number && version.as_deref() == row.version.as_ref() => {}
            StateChange::Write { number, version, lock, step } => {
                row.check_writer(holder.is_some(), lock.as_deref(), *step)?;
                if *number <= row.number {
                    return Err(StateConflict::Overtaken);
                }
                // The step of a lapsed lock must not overwrite this version.
                row.lock.take_if(|lapsed| holder.is_none() && lapsed.step != *step);
                (row.number, row.version) = (*number, version.as_deref().cloned());
                row.interrupted.take_if(|_| version.is_none());
            }
        }
        Ok(())
    }

    fn is_held(&self, lock: &StateLock) -> bool {
        lock.step.is_none_or(|step| {
            let run = self.job(&step.job).map(|job| &job.run).filter(|run| run.end.is_none() && run.node.is_some());
            run.is_some_and(|run| attempt_of(run.id, run.fence) == step.attempt)
        })
    }

    fn interrupted<'a>(&self, row: &'a StateRow) -> Option<&'a StateLock> {
        let lapsed = row.lock.as_ref().filter(|lock| lock.operation == "apply" && !self.is_held(lock));
        row.interrupted.as_ref().or(lapsed)
    }

    pub(super) fn interrupted_states(&self) -> impl Iterator<Item = (StateName, StateLock)> {
        self.state.states.iter().filter_map(|(name, row)| Some((name.clone(), self.interrupted(row)?.clone())))
    }

    fn is_in_use(&self, row: &StateRow) -> bool {
        row.version.is_some()
            || self.interrupted(row).is_some()
            || row.lock.as_ref().is_some_and(|lock| self.is_held(lock))
    }

    fn forget_unused_state(&mut self) {
        if self.state.states.len() > 2 * STATES_MAX {
            let unused = self.state.states.iter().filter(|(_, row)| !self.is_in_use(row));
            let oldest = unused.min_by_key(|(_, row)| row.changed).map(|(name, _)| name.clone());
            oldest.and_then(|name| self.state.states.remove(&name));
        }
    }

    fn reported(&self, row: &StateRow) -> StateRow {
        let lock = row.lock.clone().filter(|lock| self.is_held(lock));
        StateRow { lock, interrupted: self.interrupted(row).cloned(), ..row.clone() }
    }

    /// The state with this name, or all states.
    pub fn states(&self, name: Option<&StateName>) -> BTreeMap<StateName, StateRow> {
        let wanted = self.state.states.iter().filter(|(known, _)| name.is_none_or(|name| name == *known));
        wanted.map(|(name, row)| (name.clone(), self.reported(row))).collect()
    }
}
