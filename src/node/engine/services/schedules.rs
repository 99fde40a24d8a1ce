//! What a service's history says about its schedule: when it was edited, resumed or cancelled. Pure.

use std::sync::Arc;

use narun_core::time::Wall;
use narun_ledger_core::leader::Deployed;
use narun_ledger_core::timetable::Timetable;
use narun_spec::{CronScope, CronSpec, RunMode};

use super::{Rev, Service};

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

impl Service {
    /// The timetables that the schedule has had, oldest first. A change of the cron jobs repeats the
    /// timetable. Only retained revisions count.
    pub(crate) fn timetables(&self) -> Vec<Deployed> {
        let mut revisions: Vec<(&Rev, Timetable)> =
            self.line().map_while(|rev| Some((rev, rev.timetable()?))).collect();
        revisions.reverse();
        revisions.dedup_by(|later, earlier| later.1 == earlier.1 && later.0.has_cron_jobs_of(earlier.0));
        let deployed = |(rev, timetable): (&Rev, _)| Deployed {
            at: rev.revision.at,
            timetable: Arc::new(timetable),
            is_per_node: rev.cron().is_some_and(|cron| cron.scope == CronScope::Node),
        };
        revisions.into_iter().map(deployed).collect()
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
