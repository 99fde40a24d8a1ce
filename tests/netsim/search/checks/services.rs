//! Services run or are a problem, and the nodes agree on them.

use std::collections::BTreeSet;

use narun_core::ids::ServiceName;
use narun_engine::apps::view::AppOutcome;
use narun_engine::view::{InstanceView, ServiceView};
use narun_spec::backup::Consistency;
use narun_spec::{Place, Placement, Restart, RunMode};

use super::{Scene, Verdicts, verdict};
use crate::calm::is_drained;
use crate::invariants::{Check, acknowledged, convergence, copies, last_copies, replicas};
use crate::program::{Program, mark_in};
use crate::search::files::Template;
use crate::search::operations::Kind;

/// Whether all instances that a service's current revision asks for run in the group. `None` if the world does not
/// know how many those are, or if the program is not meant to stay.
pub(super) fn works(scene: &Scene, service: &ServiceView) -> Option<bool> {
    let (release, spec) = (scene.release(service), &service.current.spec);
    let is_stopped_for_backups =
        spec.volumes.iter().flat_map(|it| &it.backup).any(|it| it.consistency == Consistency::Stop);
    if spec.mode != RunMode::Service
        || matches!(release.program, Program::Ends { code: 0, .. })
        || is_stopped_for_backups
    {
        return None;
    }
    let is_well = release.program.serves() || (release.program == Program::Sick && spec.health.is_none());
    let runs = scene.runs.instances(&service.name).filter(|run| run.is_steady() && scene.well.contains(&run.host));
    let runs = runs.filter(|run| is_well && run.mark() == mark_in(&spec.args));
    let places: BTreeSet<(usize, u32)> = runs.map(|run| (run.host, run.plan.instance.index)).collect();
    let has = |host: usize, replicas: u32| (0..replicas).all(|index| places.contains(&(host, index)));
    match &spec.placement {
        _ if scene.open_hosts().next().is_none() => None,
        Placement::Cluster { replicas } => Some((0..*replicas).all(|index| places.iter().any(|(_, of)| *of == index))),
        _ if !release.is_plain => None,
        // A secret can be limited to some nodes.
        Placement::EachNode { .. } if !scene.has_means_for(service) && !spec.secrets().is_empty() => None,
        Placement::EachNode { replicas } => Some(scene.open_hosts().all(|host| has(host, *replicas))),
        Placement::Named(places) => places.iter().try_fold(true, |all, place| {
            let is_named = |host: &usize| place.node == Place::Node(scene.world.hosts[*host].name.clone());
            Some(all && has(scene.open_hosts().find(is_named)?, place.replicas))
        }),
    }
}

/// Whether nothing that the world knows of keeps a service from running.
pub(super) fn can_run(scene: &Scene, service: &ServiceView) -> bool {
    let (release, spec) = (scene.release(service), &service.current.spec);
    // A fault can cost a `preDeploy` its run, and narun does not repeat it.
    let is_unconditional = scene.is_repaired || (spec.pre_deploy.is_empty() && !release.is_part);
    let is_at_home = !spec.uses_volumes() || scene.is_repaired || has_its_volumes(scene, &service.name);
    release.program.serves() && scene.has_means_for(service) && is_unconditional && is_at_home
}

fn has_its_volumes(scene: &Scene, service: &ServiceName) -> bool {
    scene.is_whole
        && scene.well.iter().all(|host| !is_drained(scene.world, *host))
        && scene.history.was_always_plain(service)
        && !scene.history.had_departure()
        && !scene.history.has(service, &[Kind::Transfer, Kind::DeleteVolumes, Kind::Scale])
}

/// Whether users have broken a service, or `status` tells them to look at it.
pub(in crate::search) fn needs_repair(scene: &Scene, service: &ServiceView) -> bool {
    if service.current.owns_shared_volumes() {
        return false;
    }
    let release = scene.release(service);
    let is_good = release.program.serves() || matches!(release.program, Program::Ends { code: 0, .. });
    let is_good = is_good && (release.template == Template::Schedule) != release.program.serves();
    !release.is_plain || !is_good || scene.is_reported(&service.name)
}

pub(super) fn judge(scene: &Scene, service: &ServiceView, verdicts: &mut Verdicts) {
    let (name, spec) = (&service.name, &service.current.spec);
    let Some(works) = works(scene, service) else { return };
    let what = || {
        let instances = scene.view.instances_of(name).iter();
        let shown = instances.map(|it| format!("{} on {} {} {:?}", it.index, it.node, it.state.word(), it.error));
        format!("{name} does not run {}: {:?}; {}", mark_in(&spec.args), shown.collect::<Vec<_>>(), scene.status())
    };
    if can_run(scene, service) {
        verdicts.push(verdict(Check::ServicesRun, works, what));
    } else if !works {
        let needs_ledger = spec.singleton || !spec.pre_deploy.is_empty() || scene.release(service).is_part;
        // Maintenance is no failure.
        let is_drained = |host: usize| is_drained(scene.world, host);
        let has_volume = |host: usize| {
            spec.shares_volumes()
                || scene.world.hosts[host].keeper.volumes().iter().any(|id| id.instance.service == *name)
        };
        // A part may wait for another one.
        let app_of = |service: &ServiceName| scene.view.apps.owners.get(service).map(|of| &of.app);
        let mut parts = scene.view.apps.owners.keys().filter(|other| app_of(other) == app_of(name));
        let is_waiting = scene.view.instances_of(name).iter().any(|one| one.pending.is_some() || one.error.is_some());
        // One with `restart: never` is awaited until it exits, however long that takes.
        let is_awaited = |part| {
            let runs_once = |it: &ServiceView| it.current.spec.supervision.restart == Restart::Never;
            scene.view.service(ServiceName::as_str(part)).is_some_and(runs_once)
                && scene.runs.instances(part).next().is_some()
        };
        let is_cut_off = |part: &ServiceName| {
            let is_away = |one: &InstanceView| !scene.well.iter().any(|it| scene.world.hosts[*it].key == one.node_key);
            scene.has_problem("node-down") && scene.view.instances_of(part).iter().any(is_away)
        };
        let is_explained = scene.is_reported(name)
            || (is_waiting
                && parts
                    .any(|part| scene.is_reported(part) || (part != name && (is_awaited(part) || is_cut_off(part)))))
            // A node that has started alone takes nothing over, and a setting can delay that.
            || (is_cut_off(name) && (scene.well.len() == 1 || scene.history.has_any(&[Kind::Settings])))
            || (needs_ledger && scene.has_problem("ledger-unavailable"))
            || scene.well.iter().any(|host| is_drained(*host) && has_volume(*host));
        verdicts.push(verdict(Check::ServiceFailuresAreReported, is_explained, what));
    }
}

pub(super) fn judge_at_rest(scene: &Scene, verdicts: &mut Verdicts) {
    let world = scene.world;
    verdicts.push((Check::MembersAgree, convergence::members_see_one_another(world, &[])));
    verdicts.push((Check::CatalogsAgree, convergence::catalogs_agree(world).and(convergence::settings_agree(world))));
    if !scene.world.hosts.iter().any(|host| host.was_put_back) {
        verdicts.push((Check::WritesSurvive, acknowledged::kept_everywhere(world)));
    }
    if scene.view.services.is_empty() {
        return;
    }
    // An instance whose new node is drained or gone keeps running at its old revision.
    let has_its_nodes = |service: &ServiceView| {
        !matches!(service.current.spec.placement, Placement::Named(_)) || works(scene, service).is_some()
    };
    let is_judged =
        |service: &ServiceView| service.current.stopped || (can_run(scene, service) && has_its_nodes(service));
    let exactly = replicas::run_as_wanted(world, is_judged).and(replicas::are_shown_everywhere(world, is_judged));
    verdicts.push((Check::ServicesRun, exactly));
    if !scene.history.has_any(&[Kind::RemoveNode]) {
        verdicts.push((Check::LastCopiesStay, last_copies::are_with_members(world)));
        if scene.is_repaired || !scene.history.has_any(&[Kind::Settings, Kind::DrainNode]) {
            verdicts.push((Check::EnoughCopies, copies::of_every_binary(world)));
        }
    }
    if scene.history.has_any(&[Kind::Up]) {
        verdicts.push((Check::OneAppRevision, parts_match(scene)));
    }
}

/// Every node has the same revision of each app, and exactly the parts that it lists, unless users have deleted some.
fn parts_match(scene: &Scene) -> Result<(), String> {
    for host in scene.well {
        let view = scene.world.view(*host);
        for (name, app) in &scene.view.apps.all {
            let current = &view.apps.all.get(name).ok_or(format!("n{host} has no app `{name}`"))?.current;
            if current.id != app.current.id {
                return Err(format!("`{name}` has the revisions {} and {}", current.id, app.current.id));
            }
            let is_kept = |service: &ServiceName| !scene.history.has(service, &[Kind::Delete, Kind::Restore]);
            let listed = current.revision.parts.iter().map(|part| (&part.service, part.stamp.0));
            let listed: BTreeSet<_> = listed.filter(|(service, _)| is_kept(service)).collect();
            let owned =
                view.apps.owners.iter().filter(|(it, of)| of.app == *name && view.service(it.as_str()).is_some());
            // A removed part stays until the revision is healthy, which takes a ready instance of each part,
            // and none that is held.
            let is_ready = |name: &ServiceName| {
                view.service(name.as_str()).is_some_and(|it| it.current.owns_shared_volumes())
                    || view.instances_of(name).iter().any(|one| one.ready && one.current)
            };
            let is_stuck = matches!(current.outcome, AppOutcome::Failed(_))
                || current.revision.parts.iter().any(|part| !is_ready(&part.service) || scene.is_held(&part.service));
            let owned = owned.filter(|(it, _)| !(is_stuck && current.revision.retiring.contains(it)));
            let found: BTreeSet<_> = owned.map(|(it, of)| (it, of.stamp.0)).filter(|(it, _)| is_kept(it)).collect();
            if found != listed {
                return Err(format!(
                    "n{host} has {found:?}, but revision {} ({:?}) lists {listed:?}; {}",
                    current.id,
                    current.outcome,
                    scene.status()
                ));
            }
        }
    }
    Ok(())
}
