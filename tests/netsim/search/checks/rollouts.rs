//! What must hold throughout rollouts, judged by what the keepers did.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::{BlobHash, RunId, ServiceName};
use narun_core::plan::GivenSecret;
use narun_crdt::app::Part;
use narun_engine::apps::view::{AppOutcome, AppRevisionView};
use narun_engine::services::rollbacks::ROLLBACK;
use narun_engine::view::{InstanceView, ServiceView, View};
use narun_spec::RunMode;

use crate::disk::Speed;
use crate::invariants::Check;
use crate::program::mark_in;
use crate::search::faults::Fault;
use crate::search::history::{History, Release};
use crate::search::names::team_of;
use crate::search::operations::Kind;
use crate::search::runs::{Run, Runs};
use crate::world::World;

/// How long a run must live to have been ready: the shortest uptime that narun requires, less two steps of the world.
const HEALTHY_AFTER: Duration = Duration::from_millis(400);

/// The requests that may stop the only instance of a service.
const STOPPING: [Kind; 8] = [
    Kind::Stop,
    Kind::StopWithRuns,
    Kind::Delete,
    Kind::DeleteApp,
    Kind::Scale,
    Kind::RestartInstance,
    Kind::Rebalance,
    Kind::Up,
];

type Sections = (Arc<Vec<Arc<ServiceView>>>, Arc<Vec<InstanceView>>);

#[derive(Default)]
pub(in crate::search) struct Rollouts {
    /// The mark and the hash of each `preDeploy` command.
    commands: BTreeSet<(String, BlobHash)>,
    /// The releases of which an instance has started, and those of which one has run well.
    started: BTreeSet<(ServiceName, String)>,
    healthy: BTreeSet<(ServiceName, String)>,
    /// The values of the secrets with which they have run well.
    healthy_values: BTreeSet<(ServiceName, String, Vec<String>)>,
    /// Those of the healthy releases that have become ready, and whose programs do not fail later, with the numbers of
    /// their revisions.
    lasting: BTreeMap<(ServiceName, String), BTreeSet<u32>>,
    /// The runs that their nodes have shown as ready.
    ready: BTreeSet<RunId>,
    rollbacks: BTreeSet<(ServiceName, String)>,
    /// What each host showed at the last check.
    shown: BTreeMap<usize, Sections>,
}

impl Rollouts {
    /// Checks what has happened since the last call, which must be at most one step of the world ago.
    pub(in crate::search) fn check(&mut self, world: &World, history: &History, runs: &Runs) {
        for host in &world.hosts {
            let (commands, stops) = host.keeper.with_evidence(|evidence| evidence.take());
            for (service, mark, hash) in commands {
                // A restart after a failure is a new revision, with another launch hash.
                // So is an `up` of the same code with another shared file, secret or sandbox.
                let has_files = history.releases_of(&service).any(|release| release.spec.files().next().is_some());
                let may_differ = has_files || history.has_any(&[Kind::Settings, Kind::CreateToken, Kind::StageSecret]);
                let is_first = self.commands.insert((mark.clone(), hash))
                    && (may_differ || !self.started.contains(&(service.clone(), mark.clone())));
                if history.was_always_plain(&service) && !history.has(&service, &[Kind::Delete, Kind::DeleteApp]) {
                    world
                        .trace
                        .check(Check::PreDeployOnce, is_first, || format!("{service} {mark} again on {}", host.name));
                }
            }
            for (service, run, is_alone) in stops.into_iter().filter(|(_, run, _)| self.ready.contains(run)) {
                let is_undisturbed = history.was_always_plain(&service)
                    && history.releases_of(&service).all(|release| release.spec.updates.starts_first())
                    && history
                        .releases_of(&service)
                        .zip(history.releases_of(&service).skip(1))
                        .all(|(one, next)| one.spec.placement == next.spec.placement)
                    && !history.has(&service, &STOPPING)
                    && !history.has_any(&[
                        Kind::ChangeSecret,
                        Kind::DrainNode,
                        Kind::End,
                        Kind::DrainForShutdown,
                        Kind::Leave,
                        Kind::RemoveNode,
                    ]);
                if is_undisturbed {
                    world
                        .trace
                        .check(Check::ReadyStays, !is_alone, || format!("{run:?} of {service} on {}", host.name));
                }
            }
        }
        for run in runs.0.values().filter(|run| run.is_instance() && run.since.elapsed() >= HEALTHY_AFTER) {
            let is_checked =
                || history.release(run.service(), &run.plan.args).is_some_and(|it| it.spec.health.is_some());
            if run.since.elapsed() < 2 * HEALTHY_AFTER
                && (run.program != crate::program::Program::Sick || !is_checked())
            {
                self.healthy.insert((run.service().clone(), run.mark()));
                self.healthy_values.insert((run.service().clone(), run.mark(), run.values()));
            }
            // Without a health check, a run is ready after a second. A keeper that hangs runs no check.
            if run.since.elapsed() < 4 * HEALTHY_AFTER
                && self.ready.contains(&run.plan.run)
                && (run.since.elapsed() < 2 * HEALTHY_AFTER || !is_checked())
                && !matches!(run.program, crate::program::Program::Ends { code: 1.., .. })
            {
                self.lasting.entry((run.service().clone(), run.mark())).or_default().insert(run.plan.revision);
            }
        }
        world.up().into_iter().for_each(|host| self.check_view(world, history, host));
    }

    fn check_view(&mut self, world: &World, history: &History, host: usize) {
        let view = world.view(host);
        let before = self.shown.insert(host, (view.services.clone(), view.instances.clone()));
        if before.as_ref().is_none_or(|(_, instances)| !Arc::ptr_eq(instances, &view.instances)) {
            let own = view.instances.iter().filter(|one| one.node_key == world.hosts[host].key);
            self.ready.extend(own.filter(|one| one.ready).filter_map(|one| one.run));
        }
        if before.is_some_and(|(services, _)| Arc::ptr_eq(&services, &view.services)) {
            return;
        }
        // The rollback of a deleted app or part restores its last revision, and an app is healthy without its stopped
        // parts.
        let is_judged = |name| {
            let is_stopped_part = view.apps.owners.contains_key(name)
                && history.has(name, &[Kind::Stop, Kind::StopWithRuns, Kind::Delete]);
            history.was_always_plain(name) && !history.has(name, &[Kind::DeleteApp]) && !is_stopped_part
        };
        for service in view.services.iter().filter(|service| is_judged(&service.name)) {
            for revision in service.history.iter().filter(|it| it.cause == ROLLBACK && it.spec.mode == RunMode::Service)
            {
                if self.rollbacks.insert((service.name.clone(), revision.id.clone())) && !revision.stopped {
                    let target = (service.name.clone(), mark_in(&revision.spec.args));
                    let what = || format!("{} of {} returns to {}", revision.id, service.name, target.1);
                    // A part that had never run well returns to its earlier revision, with the parts that had.
                    let undone = service.history.iter().find(|it| it.number + 1 == revision.number);
                    let is_undone = |mark: &String| undone.is_some_and(|it| mark_in(&it.spec.args) == *mark);
                    let has_lost = |mark: &String| {
                        let mut all = view.apps.all.values().flat_map(|app| &app.history);
                        let is_over =
                            |it: &AppOutcome| matches!(it, AppOutcome::Superseded | AppOutcome::RolledBack(_));
                        all.any(|it| it.revision.tag == *mark && is_over(&it.outcome))
                    };
                    let is_retained = |mark: &String| {
                        view.apps.all.values().flat_map(|app| &app.history).any(|it| lists(it, service, mark))
                    };
                    let is_void = |mark: &String| {
                        is_undone(mark) || has_lost(mark) || !is_retained(mark) || was_removed(service, mark)
                    };
                    let has_never_run = view.apps.owners.contains_key(&service.name)
                        && self.lasting.iter().all(|((name, mark), numbers)| {
                            *name != service.name
                                || is_void(mark)
                                || numbers.iter().all(|it| was_discarded(&view, name, *it, mark))
                        });
                    // Until the app has been healthy, nodes know only from memory what a drained part has run.
                    let app = view.apps.owners.get(&service.name).and_then(|of| view.apps.all.get(&of.app));
                    let was_drained = revision.spec.named_nodes().next().is_some()
                        && history.has_any(&[Kind::DrainNode])
                        && history.has_any(&[Kind::Upgrades])
                        && !self.started.contains(&target)
                        && app.is_some_and(|app| app.history.iter().all(|it| it.outcome != AppOutcome::Healthy));
                    let holds = has_never_run || was_drained || self.healthy.contains(&target);
                    world.trace.check(Check::TargetWasHealthy, holds, what);
                }
            }
        }
    }

    /// Checks an instance that has just started.
    pub(in crate::search) fn started(
        &mut self,
        world: &World,
        history: &History,
        runs: &Runs,
        run: &Run,
        release: &Release,
    ) {
        let (service, mark) = (run.service(), run.mark());
        let is_new = self.started.insert((service.clone(), mark.clone()));
        if run.plan.lease_until.is_some() {
            let hosts: Vec<_> =
                runs.instances(service).filter(|it| it.plan.lease_until.is_some()).map(|it| it.host).collect();
            world.trace.check(Check::OneSingleton, hosts.len() == 1, || format!("{service} runs on {hosts:?}"));
        }
        if release.follows_pre_deploy || (!release.is_part && !release.spec.pre_deploy.is_empty()) {
            let has_run = self.commands.iter().any(|(of, _)| *of == mark);
            // An edit can give a part a command of its own, for which the other parts do not wait.
            let is_awaited = |other: &Run| other.service() == service || history.was_always_plain(other.service());
            let is_job = |other: &Run| narun_core::ids::job_digits(other.service()).is_some();
            let mut commands = runs.0.values().filter(|other| !other.plan.instead.is_empty() && !is_job(other));
            // A command with other values belongs to another revision of the same code.
            let has_values = |other: &Run| {
                let differs = |own: &GivenSecret| {
                    other.plan.secrets.iter().any(|it| it.name == own.name && it.version != own.version)
                };
                !run.plan.secrets.iter().any(differs)
            };
            let is_running =
                is_new && commands.any(|other| other.mark() == mark && is_awaited(other) && has_values(other));
            // A deleted part can be restored without its app.
            if history.was_always_plain(service) && !(release.is_part && history.has(service, &[Kind::Restore])) {
                world.trace.check(Check::PreDeployFirst, has_run && !is_running, || {
                    format!("{} runs {mark}", run.plan.instance)
                });
            }
        }
        if release.is_part && world.runs(run.host) {
            check_return(world, history, self, run);
        }
    }
}

/// Whether a service has had this code only before it was deleted and added again.
fn was_removed(service: &ServiceView, mark: &str) -> bool {
    let deletions = service.history.iter().filter(|it| it.cause == "delete").map(|it| it.number);
    let added = deletions.fold(service.current.origin, u32::max);
    added > 0
        && service
            .history
            .iter()
            .filter(|it| it.number >= added && it.cause != "delete")
            .all(|it| mark_in(&it.spec.args) != mark)
}

/// Whether a revision of a part belongs only to revisions of its app that were rolled back or have lost a conflict.
fn was_discarded(view: &View, service: &ServiceName, number: u32, mark: &str) -> bool {
    let mut revisions = view.service(service.as_str()).into_iter().flat_map(|it| it.history.iter());
    // Concurrent revisions share a number.
    let Some(own) = revisions.find(|it| it.number == number && mark_in(&it.spec.args) == mark) else { return false };
    let all = || view.apps.all.values().flat_map(|app| &app.history);
    let entries = || all().filter_map(|it| Some((it, it.revision.part(service)?)));
    match entries().find(|(it, part)| part.revision == number && it.revision.at == own.at) {
        Some((_, written)) => entries()
            .filter(|(_, part)| part.stamp == written.stamp)
            .all(|(it, _)| matches!(it.outcome, AppOutcome::RolledBack(_) | AppOutcome::Superseded)),
        // No revision of the app lists a part's own rollback.
        None => own.like.is_some_and(|like| like < number && was_discarded(view, service, like, mark)),
    }
}

/// Whether a revision of an app gives a service this code.
fn lists(revision: &AppRevisionView, service: &ServiceView, mark: &str) -> bool {
    let has_code =
        |part: &Part| service.history.iter().any(|of| of.number == part.revision && mark_in(&of.spec.args) == mark);
    revision.revision.part(&service.name).is_some_and(has_code)
}

fn is_pending_rollback(it: &AppRevisionView) -> bool {
    it.revision.cause == ROLLBACK && it.outcome != AppOutcome::Healthy
}

/// An instance of an automatic rollback gets the code and the secrets that its part ran before the failed `up`.
fn check_return(world: &World, history: &History, rollouts: &Rollouts, run: &Run) -> Option<()> {
    let Rollouts { healthy, healthy_values, lasting, .. } = rollouts;
    let (view, service) = (world.view(run.host), run.service());
    let (failed, before) = history.before_up.get(team_of(service.as_str())?)?;
    let app = view.apps.all.get(&view.apps.owners.get(service)?.app)?;
    let rollback = &app.current.revision;
    let is_of_rollback = rollback.undoes.is_some() && rollback.parent == Some(*failed);
    let part = rollback.part(service).filter(|part| is_of_rollback && view.apps.owners[service].stamp == part.stamp)?;
    let (mark, values, ran) = before
        .get(&part.service)
        .filter(|_| run.plan.revision == view.service(service.as_str()).map_or(0, |it| it.current.number))?;
    let own_values = |values: &[String]| {
        run.plan
            .secrets
            .iter()
            .zip(values)
            .filter(|(it, _)| it.name.as_str().ends_with("PASSWORD"))
            .map(|(_, value)| value.clone())
            .collect::<Vec<_>>()
    };
    let number = |mark: &str| mark.trim_start_matches('m').parse::<u64>().ok();
    let undone = &app.history.iter().find(|it| it.id == *failed)?.revision;
    let is_kept = undone.part(service).is_some_and(|it| it.stamp == part.stamp);
    let shown = view.service(service.as_str())?;
    let spec = &shown.current.spec;
    let mut listing = app.history.iter().filter(|it| it.id.number < failed.number && lists(it, shown, &run.mark()));
    let lists_values = |it: &AppRevisionView| {
        let has = |part: &Part| run.plan.secrets.iter().all(|own| part.secrets.get(&own.name) == Some(&own.version));
        !matches!(it.outcome, AppOutcome::RolledBack(_)) && it.revision.part(service).is_some_and(has)
    };
    let numbers = |values: &[String]| -> Vec<Option<u64>> {
        own_values(values).iter().map(|value| value.trim_start_matches(char::is_alphabetic).parse().ok()).collect()
    };
    let has_failed = rollback.undoes.as_ref().is_some_and(|failure| failure.service == *service);
    let result = match () {
        // The instances were left over from a discarded revision, because no later one had replaced them.
        () if was_discarded(&view, service, *ran, mark) => return None,
        // A new image that has started on its volumes is not downgraded.
        () if is_kept && !has_failed && spec.container.image.is_some() && spec.uses_volumes() => return None,
        // Later code has run too and was not rolled back, but its instances were between two runs at the `up`.
        () if !is_kept
            && number(&run.mark()) > number(mark)
            && healthy.contains(&(service.clone(), run.mark()))
            && listing.clone().any(|it| !matches!(it.outcome, AppOutcome::RolledBack(_))) =>
        {
            return None;
        }
        // The node never learned that the code was healthy.
        () if run.mark() != *mark
            && !lasting.contains_key(&(service.clone(), mark.clone()))
            && history.had_fault(|fault| matches!(fault, Fault::KeeperHangs(_) | Fault::Disk(_, Speed::Slow))) =>
        {
            return None;
        }
        // The instances of a removed part were still stopping.
        () if run.mark() != *mark && was_removed(shown, mark) => return None,
        // The app had already left the code that ran, with a rollback that the `up` replaced before it took effect.
        () if run.mark() != *mark && listing.any(is_pending_rollback) => return None,
        () if run.mark() != *mark => Err(format!("{service} returns to {} instead of {mark}", run.mark())),
        // Instances outlive the deletion of their secret, but its values do not.
        () if own_values(&run.values()) != own_values(values)
            && run.plan.secrets.iter().any(|it| history.has_for(it.name.as_str(), Kind::DeleteSecret)) =>
        {
            return None;
        }
        // A rollback that has not taken effect can also have left the values that ran.
        () if listing.clone().any(|it| is_pending_rollback(it) && lists_values(it)) => return None,
        // Like later code, later values may have run on an instance that has been replaced since.
        () if numbers(&run.values()) > numbers(values)
            && healthy_values.contains(&(service.clone(), run.mark(), run.values()))
            && listing.any(lists_values) =>
        {
            return None;
        }
        () if own_values(&run.values()) != own_values(values) => {
            Err(format!("{service} has the secrets {:?} instead of {:?}", run.values(), values))
        }
        () => Ok(()),
    };
    world.trace.verdict(Check::FailedDeployChangesNothing, result);
    Some(())
}
