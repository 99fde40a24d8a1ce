//! What a service's history says about its schedule: when it was edited, resumed or cancelled. Pure.

use std::sync::Arc;

use narun_core::ids::ServiceName;
use narun_core::time::Wall;
use narun_ledger_core::leader::Deployed;
use narun_ledger_core::timetable::Timetable;
use narun_spec::{CronScope, CronSpec, RunMode};

use super::{Rev, Service};
use crate::ClusterState;

/// The cause of a revision that stops a schedule and its runs in progress.
pub(crate) const CANCEL: &str = "cancel";

impl Rev {
    /// `None` unless this is a revision of a schedule.
    pub(crate) fn cron(&self) -> Option<&CronSpec> {
        match &self.spec.mode {
            RunMode::Cron(cron) => Some(cron),
            RunMode::Service | RunMode::Job(_) => None,
        }
    }

    /// Whether this is a cron spec that is suspended or stopped.
    pub fn is_suspended(&self) -> bool {
        self.cron().is_some_and(|cron| cron.policy.suspend || self.revision.stopped)
    }

    pub(crate) fn timetable(&self) -> Option<Timetable> {
        Some(Timetable::of(self.cron()?, self.revision.stopped))
    }

    /// Whether two revisions have the same cron jobs. With `cronScope: node`, that depends on the eligible nodes.
    fn has_cron_jobs_of(&self, other: &Self) -> bool {
        let (Some(one), Some(two)) = (self.cron(), other.cron()) else { return self.cron() == other.cron() };
        let has_same_nodes =
            self.spec.placement == other.spec.placement && self.spec.constraints == other.spec.constraints;
        one.scope == two.scope && (one.scope == CronScope::Cluster || has_same_nodes)
    }

    fn has_slots_of(&self, other: &Self) -> bool {
        let mut both = self.cron().into_iter().zip(other.cron());
        self.has_cron_jobs_of(other)
            && both.all(|(one, two)| (&one.schedule, one.timezone) == (&two.schedule, two.timezone))
    }
}

impl ClusterState {
    /// The timetables of a service that is deleted or no longer a schedule.
    pub(crate) fn ended_timetables(&self, name: &ServiceName) -> Vec<Deployed> {
        let deleted = self.deleted(name).and_then(|content| super::read(name, content, &self.files, &self.secrets));
        let plain = self.services.get(name).filter(|service| service.current.cron().is_none());
        plain.or(deleted.as_ref()).map(Service::timetables).unwrap_or_default()
    }
}

impl Service {
    /// The timetables that the service has had, even before a deletion, oldest first. A change of the cron jobs and a
    /// restore repeat the timetable. Only retained revisions count.
    pub(crate) fn timetables(&self) -> Vec<Deployed> {
        let deployed = |rev: &Rev| {
            let (timetable, is_per_node) = (rev.timetable()?, rev.cron()?.scope == CronScope::Node);
            let is_same =
                |parent: &Rev| parent.timetable().as_ref() == Some(&timetable) && rev.has_cron_jobs_of(parent);
            let is_new = !self.parent_of(rev).is_some_and(is_same);
            is_new.then(|| Deployed { at: rev.revision.at, timetable: Arc::new(timetable), is_per_node })
        };
        let before = |rev: &&Rev| match rev.revision.parent {
            Some(_) => self.parent_of(rev),
            None => self.history.iter().find(|deleted| deleted.id.number < rev.id.number),
        };
        let mut timetables: Vec<_> = std::iter::successors(Some(&self.current), before).filter_map(deployed).collect();
        timetables.reverse();
        timetables
    }

    /// Since when the service has had its cron jobs, or none, as far as the retained revisions show.
    pub(crate) fn scoped_since(&self) -> Wall {
        self.line().take_while(|rev| rev.has_cron_jobs_of(&self.current)).last().unwrap_or(&self.current).revision.at
    }

    /// When a retained revision last changed the slots.
    pub(crate) fn edited_at(&self) -> Option<Wall> {
        let mut changes = self.line().zip(self.line().skip(1));
        changes.find(|(rev, parent)| !rev.has_slots_of(parent)).map(|(rev, _)| rev.revision.at)
    }

    /// When the schedule was last resumed after being suspended, deleted or a plain service. Earlier slots count as
    /// suspended.
    pub(crate) fn resumed_at(&self) -> Option<Wall> {
        let fires = |rev: &Rev| rev.cron().is_some() && !rev.is_suspended();
        let resumed = self.line().zip(self.line().skip(1)).find(|(rev, parent)| fires(rev) && !fires(parent));
        let was_deleted = |first: &&Rev| first.revision.parent.is_none() && first.id.number > 1;
        resumed.map(|(rev, _)| rev).or_else(|| self.line().last().filter(was_deleted)).map(|rev| rev.revision.at)
    }

    /// The number of the last revision that cancelled the schedule's runs in progress, or 0.
    pub(crate) fn cancelled_before(&self) -> u32 {
        self.line().find(|rev| rev.revision.cause == CANCEL).map_or(0, |rev| rev.id.number)
    }
}
