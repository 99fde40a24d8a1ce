//! What a failed revision of an app returns to: for each part, what it was running. Pure.
//!
//! That is usually the last healthy revision. A later one can have taken effect without completing, as when the node of
//! one part is down. Its parts that have run then count, and the others return to an earlier revision that has.

use std::collections::BTreeSet;
use std::sync::Arc;

use narun_crdt::app::{AppRevision, Failure, Part};
use narun_spec::RunMode;

use super::plan::{PartChange, Plan, Planned};
use super::rollback::Return;
use super::{App, AppRev, undone};
use crate::ClusterState;
use crate::services::Rev;
use crate::services::outcomes::shows_failure;
use crate::services::rollbacks::ROLLBACK;
use crate::view::RevisionHealth;

impl ClusterState {
    /// The plan that undoes an app's current revision, if there is something to return to.
    pub(super) fn plan_undo(&self, app: &App, failure: &Failure) -> Option<Plan> {
        let failed = self.services.get(&failure.service).map(|service| &service.current);
        // If the target of a rollback fails too, the revision is not at fault.
        if app.current.revision.cause == ROLLBACK || failed.is_some_and(|it| it.spec.updates.rollback == Some(false)) {
            return None;
        }
        let target = self.running_before(app)?;
        // A part can fail after its revision has made its values current.
        let is_promoted = |name: &_| {
            let pin = app.current.revision.secrets.get(name);
            pin.zip(self.secrets.all().get(name)).is_some_and(|(pin, secret)| pin.version == secret.version)
        };
        let plan =
            |restores: &dyn Fn(&_) -> bool| self.plan_return(app, &target, Return { is_automatic: true, restores });
        let mut plan = plan(&is_promoted).or_else(|_| plan(&|_| false)).ok()?;
        // The reason marks the service's current revision as failed, unless the service has already left it.
        let is_current = failed.is_some_and(|it| it.id.number == failure.revision);
        let failed = plan.parts.iter_mut().find(|planned| is_current && planned.part.service == failure.service);
        if let Some(draft) = failed.and_then(|planned| planned.draft.as_mut()) {
            draft.reason = Some(failure.reason.clone());
        }
        let is_noted = |Planned { part, change, .. }: &&Planned| {
            part.service == failure.service
                || (*change == PartChange::Unchanged && part.stamp == app.current.revision.stamp)
        };
        plan.notes = plan.parts.iter().filter(is_noted).flat_map(|planned| planned.notes.clone()).collect();
        let listed = app.line().find(|rev| rev.id == target.id);
        let is_behind = |part: &&Part| {
            listed.and_then(|rev| rev.revision.part(&part.service)).is_some_and(|entry| entry.stamp != part.stamp)
        };
        plan.notes.extend(target.revision.parts.iter().filter(is_behind).filter_map(|part| {
            let (earlier, number) = (self.revision_for(part)?, target.id.number);
            Some(format!(
                "`{}` had not run revision {number}, and stays at the tag `{}`",
                part.service, earlier.spec.tag
            ))
        }));
        plan.retiring = plan.removed.iter().filter(|it| target.revision.retiring.contains(it)).cloned().collect();
        Some(Plan { undoes: Some(failure.clone()), ..plan })
    }

    /// What the parts ran before the current revision, as one revision.
    fn running_before(&self, app: &App) -> Option<AppRev> {
        let earlier = app.line().skip(1).take_while(|rev| !rev.revision.parts.is_empty());
        let healthy = app.healthy().next();
        let earlier = earlier.take_while(|rev| healthy.is_none_or(|healthy| healthy.id != rev.id));
        let incomplete = earlier.filter(|rev| app.undone_for(rev).is_none()).collect();
        let past = Past { cluster: self, current: &app.current.revision, incomplete, healthy };
        let is_later = |part: &Part| {
            past.ran(part).is_some_and(|ran| past.in_healthy(part).is_none_or(|it| it.stamp != ran.stamp))
        };
        let has_later = |last: &&&AppRev| last.revision.parts.iter().chain(past.retiring(last)).any(is_later);
        let Some(last) = past.incomplete.first().filter(has_later) else {
            return healthy.cloned();
        };
        let current = |part: &Part| app.current.revision.part(&part.service);
        let is_replaced =
            |part: &Part| past.ran(part).is_some_and(|ran| current(part).is_none_or(|it| it.stamp != ran.stamp));
        if healthy.is_none() && !last.revision.parts.iter().any(is_replaced) {
            return None;
        }
        let mut revision = AppRevision::clone(&last.revision);
        if last.revision.parts.iter().any(|runner| runner.has_pre_deploy && !past.has_run(last, runner)) {
            revision.parts = past.before_migration(last);
            revision.retiring.clear();
        } else {
            revision.parts = last.revision.parts.iter().map(|part| past.running(part)).collect();
        }
        Some(AppRev { id: last.id, revision: Arc::new(revision), is_completed: true })
    }

    /// Whether a part has started a new container image on its data, and has not failed or is still at work. The
    /// earlier image may be unable to read what it has written since.
    pub(super) fn is_upgraded(&self, part: &Part, earlier: &Rev) -> bool {
        let Some(service) = self.in_line(part).filter(|service| undone(service, part.stamp).is_none()) else {
            return false;
        };
        let current = &service.current;
        let reported = || self.reports.reports(&service.name).flat_map(|(_, report)| &report.instances);
        current.upgrades_data_of(earlier)
            && reported().any(|one| one.launch_hash == current.launch_hash && one.run.is_some())
            && (!reported().any(|one| shows_failure(one, current)) || self.is_converting(service, earlier))
    }
}

/// The revisions of an app that its parts may have been running before the current one.
struct Past<'a> {
    cluster: &'a ClusterState,
    current: &'a AppRevision,
    /// Those after `healthy` that were not undone, latest first.
    incomplete: Vec<&'a AppRev>,
    healthy: Option<&'a AppRev>,
}

impl<'a> Past<'a> {
    fn revisions(&self) -> impl Iterator<Item = &'a AppRev> {
        self.incomplete.iter().copied().chain(self.healthy)
    }

    fn in_healthy(&self, part: &Part) -> Option<&'a Part> {
        self.healthy?.revision.part(&part.service)
    }

    /// Whether a part has run with what a revision lists, other than in the rollout of the current revision.
    fn has_run(&self, of: &AppRev, part: &Part) -> bool {
        let Self { cluster, current, .. } = self;
        let Some((service, rev)) = cluster.services.get(&part.service).zip(cluster.revision_for(part)) else {
            return false;
        };
        if rev.spec.mode == RunMode::Service {
            let is_kept = current.part(&part.service).is_some_and(|it| it.stamp == part.stamp);
            return !(is_kept && current.waiting.contains(&part.service))
                && undone(service, part.stamp).is_none()
                && cluster.outcomes(service).health(&rev) == Some(RevisionHealth::Healthy);
        }
        // A schedule waits only for the app's `preDeploy`.
        let mut runners = of.revision.parts.iter().filter(|other| other.has_pre_deploy && other.name != part.name);
        runners.all(|runner| self.has_run(of, runner))
    }

    /// A part's entry in the latest incomplete revision that it has run.
    fn ran(&self, part: &Part) -> Option<&'a Part> {
        let mut entries = self.incomplete.iter().filter_map(|rev| Some((*rev, rev.revision.part(&part.service)?)));
        entries.find(|(rev, entry)| self.has_run(rev, entry)).map(|(_, entry)| entry)
    }

    fn served(&self, part: &Part) -> Option<&'a Part> {
        self.ran(part).or_else(|| self.in_healthy(part))
    }

    /// The latest entries of the parts that a revision retires.
    fn retiring(&self, of: &AppRev) -> Vec<&'a Part> {
        let entry = |service| self.revisions().find_map(|rev| rev.revision.part(service));
        of.revision.retiring.iter().filter_map(entry).collect()
    }

    /// The owner of shared volumes runs nothing, and must fit the parts that mount them.
    fn is_owner(&self, part: &Part) -> bool {
        self.cluster.services.get(&part.service).is_some_and(|it| it.owns_shared_volumes())
    }

    /// A part, with the code and secrets that it last served with.
    fn running(&self, part: &Part) -> Part {
        let entry = self.served(part).filter(|_| !self.is_owner(part)).unwrap_or(part);
        Part { stamp: entry.stamp, revision: entry.revision, secrets: entry.secrets.clone(), ..part.clone() }
    }

    /// The parts to return to if the migration of `last` has not run. A rollback runs no migration, so the parts that
    /// were added with it must not start. The parts that `last` has removed or renamed return.
    fn before_migration(&self, last: &'a AppRev) -> Vec<Part> {
        let has_served = |part: &&Part| self.served(part).is_some();
        let earlier = || self.revisions().flat_map(|rev| &rev.revision.parts);
        let removed = || earlier().filter(|part| last.revision.part(&part.service).is_none());
        let instead = |part| -> Option<&Part> {
            if has_served(&part) || self.is_owner(part) {
                return Some(part);
            }
            let related = self.cluster.renames.related(&part.service);
            // Volumes that it has taken over must have a part.
            let holder = related.iter().any(|other| *other != part.service).then_some(part);
            removed().filter(has_served).find(|former| related.contains(&former.service)).or(holder)
        };
        let parts = last.revision.parts.iter().filter_map(instead);
        let parts = parts.chain(self.retiring(last).into_iter().filter(has_served));
        let mut seen = BTreeSet::new();
        let mut parts: Vec<_> =
            parts.filter(|part| seen.insert(&part.service)).map(|part| self.running(part)).collect();
        let names: Vec<_> = parts.iter().map(|part| part.name.clone()).collect();
        parts.iter_mut().for_each(|part| part.depends_on.retain(|name| names.contains(name)));
        parts
    }
}
