//! Follows the current revision of each app until it is healthy or has failed. Pure.
//!
//! Every node judges a rollout from the same reports, but only one acts: the revision's author or, while that is down,
//! the first member that is up. During a partition each side has such a node. Their revisions then conflict like those
//! of two users: one wins, and the parts are repaired to match it.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::feature::Feature;
use narun_core::ids::{AppName, NodeKey, ServiceName};
use narun_core::reason::Reason;
use narun_core::time::Mono;
use narun_crdt::app::{Failure, Part, PartOf};
use narun_crdt::catalog::DocKey;
use narun_crdt::document::RevisionId;
use narun_crdt::roster::InstanceReport;

use super::plan::Plan;
use super::{App, stamp_of, undone};
use crate::ClusterState;
use crate::components::Component;
use crate::editor::Editor;
use crate::mutation::Edit;
use crate::out::Out;
use crate::services::draft::Draft;
use crate::services::outcomes::shows_failure;
use crate::services::pre_deploy;
use crate::services::rollbacks::REASON_LEN_MAX;

/// How long all changed parts must stay ready. A program without a health check is ready after a second, which is less
/// than many take to load their code and fail.
const STEADY_FOR: Duration = Duration::from_secs(3);

/// How long a retiring part with routes outlives the end of the rollout: the time for that news to reach every proxy.
const ROUTES_MOVE_WITHIN: Duration = Duration::from_secs(2);

/// The cause recorded in a part's revision that restores what the app's current revision lists.
const RECONCILE: &str = "reconcile";

/// The state of an app's current revision.
pub(super) enum RolloutState {
    RollingOut,
    /// All parts are ready, and this many of them have changed.
    Ready(usize),
    /// The revision is healthy, and the parts that it removes still exist.
    Retiring,
    Completed,
    /// A part has failed, and this plan rolls the revision back.
    Undo(Box<Plan>),
    /// A part has failed, and the revision stays.
    Failed(Failure),
}

/// What is left to write about a rollout.
pub(crate) enum RolloutEnd {
    Complete(RevisionId),
    Retire,
    Undo(Box<Plan>),
}

/// Follows the rollouts of the apps that this node is in charge of.
#[derive(Debug, Default)]
pub(crate) struct Rollouts {
    /// The revisions whose parts are all ready, whether they are completed, and when that has lasted long enough.
    steady: BTreeMap<AppName, ((RevisionId, bool), Mono)>,
}

impl Component for Rollouts {
    fn next_deadline(&self, _: &ClusterState) -> Option<Mono> {
        self.steady.values().map(|(_, at)| *at).min()
    }
}

impl Rollouts {
    /// The apps whose parts have been ready for long enough.
    pub(crate) fn due(&self, now: Mono) -> impl Iterator<Item = AppName> {
        self.steady.iter().filter(move |(_, (_, at))| *at <= now).map(|(name, _)| name.clone())
    }

    pub(crate) fn follow(&mut self, cluster: &ClusterState, name: &AppName) -> Option<RolloutEnd> {
        let steady = self.steady.remove(name);
        let app = cluster.apps.get(name).filter(|app| cluster.is_in_charge(app))?;
        let (id, now) = (app.current.id, cluster.now.mono);
        let mut after = |waits: bool, time: Duration| {
            let at = steady.filter(|(of, _)| *of == (id, app.current.is_completed)).map_or(now + time, |(_, at)| at);
            let waits = waits && now < at;
            self.steady.extend(waits.then(|| (name.clone(), ((id, app.current.is_completed), at))));
            !waits
        };
        match cluster.verdict(app) {
            RolloutState::RollingOut | RolloutState::Completed | RolloutState::Failed(_) => None,
            RolloutState::Undo(plan) => Some(RolloutEnd::Undo(plan)),
            RolloutState::Ready(changed) => after(changed > 0, STEADY_FOR).then_some(RolloutEnd::Complete(id)),
            RolloutState::Retiring => {
                let has_routes = cluster.retiring(app).any(|service| !service.current.spec.traffic.routes.is_empty());
                after(has_routes, ROUTES_MOVE_WITHIN).then_some(RolloutEnd::Retire)
            }
        }
    }
}

impl Editor<'_> {
    /// Records the outcome of an app's rollout. Returns true if it has changed a document.
    pub(crate) fn end_rollout(&mut self, name: &AppName, end: RolloutEnd, out: &mut Out) -> bool {
        match end {
            RolloutEnd::Undo(plan) => self.write_plan(*plan, out).is_ok(),
            RolloutEnd::Complete(id) => self.edit_document(&DocKey::app(name), Edit::Complete(id), out),
            RolloutEnd::Retire => {
                let Some(app) = self.cluster().apps.get(name) else { return false };
                let (of, keep_data) =
                    (PartOf { app: name.clone(), stamp: app.current.revision.stamp }, app.current.revision.keep_data);
                let services: Vec<ServiceName> = self.cluster().retiring(app).map(|it| it.name.clone()).collect();
                services.iter().for_each(|service| self.remove_part(service, &of, keep_data, out));
                true
            }
        }
    }

    /// Makes the services match the app's current revision where another revision of the app has changed them. A stamp
    /// that this node does not know belongs to a revision that is still on its way.
    pub(crate) fn repair_parts(&mut self, name: &AppName, out: &mut Out) -> bool {
        let app = self.cluster().apps.all.get(name).filter(|app| self.cluster().is_in_charge(app));
        let Some(app) = app.filter(|_| !bug!(PartsNotRepaired)) else { return false };
        let current = app.current.revision.clone();
        let known = self.cluster().apps.owned(name).filter(|(_, stamp)| app.knows(*stamp));
        let known: Vec<_> = known.map(|(service, stamp)| (service.clone(), stamp)).collect();
        let mut has_written = false;
        for (service, stamp) in known {
            match current.part(&service) {
                Some(part) if part.stamp != stamp => {
                    let Some(rev) = self.cluster().revision_for(part) else { continue };
                    let draft = Draft { origin: Some(rev.revision.origin), ..Draft::of_revision(&rev, RECONCILE) };
                    self.write_part(&rev.spec, draft, &PartOf { app: name.clone(), stamp: part.stamp }, out);
                }
                None if self.cluster().services.get(&service).is_some() && !current.retiring.contains(&service) => {
                    let of = PartOf { app: name.clone(), stamp: current.stamp };
                    self.remove_part(&service, &of, current.keep_data, out);
                }
                Some(_) | None => continue,
            }
            has_written = true;
        }
        has_written
    }
}

impl ClusterState {
    pub(super) fn is_in_charge(&self, app: &App) -> bool {
        let is_able = |node: &&NodeKey| {
            **node == self.me || (self.nodes.is_member(node) && self.is_up(node) && self.supports(node, Feature::Apps))
        };
        let mut nodes = std::iter::once(&app.current.revision.author).chain(self.nodes.members().keys());
        self.caught_up && !self.is_ending && self.host.unwritable.is_none() && nodes.find(is_able) == Some(&self.me)
    }

    pub(super) fn verdict(&self, app: &App) -> RolloutState {
        let (current, healthy) = (&app.current, app.healthy().next());
        // These include the changes of earlier revisions that were replaced before they were healthy.
        let is_changed = |part: &&Part| {
            let before = healthy.and_then(|healthy| healthy.revision.part(&part.service));
            before.is_none_or(|before| before.stamp != part.stamp)
        };
        let changed: Vec<&Part> = current.revision.parts.iter().filter(is_changed).collect();
        let Some(failure) = changed.iter().find_map(|part| self.failure_of(part, current.is_completed)) else {
            return match changed.iter().all(|part| self.is_part_ready(part) && !self.lacks_pre_deploy(part)) {
                _ if current.is_completed && self.retiring(app).next().is_some() => RolloutState::Retiring,
                _ if current.is_completed => RolloutState::Completed,
                true => RolloutState::Ready(changed.len()),
                false => self
                    .foreign_part(app)
                    .or_else(|| self.awaited_in_vain(app, &changed))
                    .map_or(RolloutState::RollingOut, RolloutState::Failed),
            };
        };
        self.plan_undo(app, &failure).map_or(RolloutState::Failed(failure), |plan| RolloutState::Undo(Box::new(plan)))
    }

    /// A part whose name has gone to a service outside the app, by a concurrent change.
    fn foreign_part(&self, app: &App) -> Option<Failure> {
        let is_foreign = |Part { service, .. }: &&Part| {
            self.services.get(service).is_some() && self.apps.part_of(service).is_none_or(|of| of.app != app.name)
        };
        let Part { service, revision, .. } = app.current.revision.parts.iter().find(is_foreign)?;
        let reason = format!("`{service}` was created outside the app at the same time; delete it");
        Some(Failure { service: service.clone(), revision: *revision, reason })
    }

    /// Whether a user has stopped a part before its `preDeploy` had succeeded.
    fn lacks_pre_deploy(&self, part: &Part) -> bool {
        self.in_line(part).is_some_and(|service| {
            let was_wanted = service.line().any(|rev| stamp_of(rev) == Some(part.stamp) && !rev.revision.stopped);
            let is_needed = !service.current.spec.pre_deploy.is_empty() && was_wanted;
            is_needed && service.current.revision.stopped && !self.is_pre_deployed(service)
        })
    }

    /// A part that a user has deleted or stopped while others wait, has deleted before it was ready, or has stopped
    /// before its `preDeploy` had succeeded. No rollback follows, because that would undo it.
    fn awaited_in_vain(&self, app: &App, changed: &[&Part]) -> Option<Failure> {
        let parts = &app.current.revision.parts;
        let is_wanted = |name: &&ServiceName| self.services.get(name).is_some_and(|it| !it.current.revision.stopped);
        let is_absent = |Part { service, stamp, .. }: &&Part| {
            !is_wanted(&service)
                && !self.services.unreadable().contains(service)
                && self.apps.part_of(service).is_some_and(|of| of.stamp == *stamp)
        };
        let is_awaited = |part: &&Part| {
            let others = parts.iter().map(|other| &other.service).filter(is_wanted);
            others.filter_map(|other| self.apps.hold(other)).any(|hold| {
                matches!(hold, Reason::PartNotReady { service } | Reason::AppPreDeploy { service }
                    if service == part.service.as_str())
            })
        };
        let is_deleted = |part: &&Part| changed.contains(part) && self.services.get(&part.service).is_none();
        let is_interrupted = |part: &&Part| changed.contains(part) && self.lacks_pre_deploy(part);
        let part = parts.iter().filter(is_absent).find(|it| is_awaited(it) || is_deleted(it) || is_interrupted(it))?;
        let Part { service, revision, .. } = part;
        let reason = match is_awaited(&part) {
            true => format!("`{service}` was deleted or stopped, and other parts wait for it"),
            false if is_deleted(&part) => format!("`{service}` was deleted during the rollout"),
            false => format!("`{service}` was stopped before its `preDeploy` had succeeded"),
        };
        Some(Failure { service: service.clone(), revision: *revision, reason })
    }

    /// How a part has failed. Once the app's revision is completed, only a part's own rollback counts.
    fn failure_of(&self, part: &Part, is_completed: bool) -> Option<Failure> {
        let service = self.in_line(part)?;
        let own = undone(service, part.stamp);
        if own.is_some() || is_completed || !service.wants_instances() {
            return own;
        }
        // The report of a node that is down may be about an earlier attempt.
        let reports = self.reports.reports(&service.name).filter(|(node, _)| **node == self.me || self.is_up(node));
        let mut instances = reports.flat_map(|(node, report)| report.instances.iter().map(move |one| (node, one)));
        let (node, one) = instances.find(|(_, one)| shows_failure(one, &service.current))?;
        // Any node may have run `preDeploy`.
        let mut reason = match pre_deploy::shows_failure(one, &service.current) {
            true => format!("`{}`: {}", service.name, cause(one)),
            false => format!("`{}-{}` on node `{}`: {}", service.name, one.index, self.shown(node), cause(one)),
        };
        reason.truncate(reason.floor_char_boundary(REASON_LEN_MAX));
        Some(Failure { service: service.name.clone(), revision: service.current.id.number, reason })
    }
}

/// Why an instance counts as failed.
fn cause(one: &InstanceReport) -> String {
    let pending = one.pending.as_ref().and_then(|pending| pending.reason.clone());
    let exit = || one.exit.as_ref().map(|exit| Reason::of_exit(exit).to_string());
    pending
        .or_else(|| one.error.clone())
        .or_else(exit)
        .or_else(|| one.unwell.clone())
        .unwrap_or_else(|| "it keeps failing".to_owned())
}
