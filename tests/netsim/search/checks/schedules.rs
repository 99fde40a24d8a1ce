//! Schedules fire or are a problem, and the ledger accounts for every slot.

use std::time::Duration;

use narun_engine::view::ServiceView;
use narun_spec::{CronScope, RunMode};

use super::{Scene, Verdicts, verdict};
use crate::invariants::Check;
use crate::invariants::slots::Spec;
use crate::operations::{Deployment, anywhere};
use crate::program::{Program, mark_in};
use crate::search::operations::Kind;
use crate::search::runs::Run;
use crate::world::World;

/// How long a schedule may be without a start: its longest interval and run, with a margin for retries.
const SILENT_MAX: Duration = Duration::from_secs(25);

/// Notes the schedules whose present slots every node runs separately. Called once in each `tick`.
pub(in crate::search) fn note_scopes(world: &World, tick: Duration) {
    for view in world.up().into_iter().map(|host| world.view(host)) {
        for service in view.services.iter() {
            if matches!(&service.current.spec.mode, RunMode::Cron(cron) if cron.scope == CronScope::Node) {
                world.stamps.note_per_node(&service.name, tick);
            }
        }
    }
}

pub(super) fn judge(scene: &Scene, service: &ServiceView, verdicts: &mut Verdicts) {
    let (name, release) = (&service.name, scene.release(service));
    let RunMode::Cron(cron) = &service.current.spec.mode else { return };
    if cron.policy.suspend || scene.open_hosts().next().is_none() {
        return;
    }
    let stamps = &scene.world.stamps;
    let fires = stamps.of(name).last().is_some_and(|stamp| stamp.began + SILENT_MAX > stamps.now());
    // Slots are skipped for as long as a run of an earlier revision takes.
    let is_earlier = |run: &Run| run.service() == name && run.mark() != mark_in(&service.current.spec.args);
    if !fires && scene.runs.0.values().any(is_earlier) {
        return;
    }
    let is_good = matches!(release.program, Program::Ends { code: 0, .. });
    let what = || format!("{name} with {:?} fires: {fires}; {}", release.program, scene.status());
    if is_good && scene.has_means_for(service) && scene.has_majority && !scene.history.had_wrong_clock() {
        verdicts.push(verdict(Check::SchedulesFire, fires, what));
    } else if (is_good && !fires) || release.program == Program::Fails {
        let is_explained =
            scene.is_reported(name) || ["ledger-unavailable", "clock-set-back"].iter().any(|it| scene.has_problem(it));
        verdicts.push(verdict(Check::ScheduleFailuresAreReported, is_explained, what));
    }
}

/// The schedules whose slots the world can work out by itself: those that have always had the same settings.
pub(in crate::search) fn auditable(scene: &Scene) -> Vec<Spec> {
    let history = scene.history;
    let spec = |service: &ServiceView| {
        let (name, mode) = (&service.name, &service.current.spec.mode);
        let RunMode::Cron(cron) = mode else { return None };
        let is_constant = history.releases_of(name).all(|release| release.spec.mode == *mode)
            && history.was_always_plain(name)
            && !history.has(name, &[Kind::Delete, Kind::Suspend])
            && scene.has_means_for(service);
        let every = cron.schedule.strip_prefix("*/")?.split(' ').next()?.parse().ok()?;
        let deployment = Deployment { cron: Some(cron.clone()), ..Deployment::new(name.as_str(), "", anywhere(1)) };
        let taken = *history.first_deployed.get(name).filter(|_| is_constant)?;
        let had_drains = history.has_any(&[Kind::DrainNode, Kind::DrainForShutdown, Kind::Leave]);
        let leavers = history.leavers.clone();
        Some(Spec { deployment, every, taken, is_suspended: service.current.stopped, had_drains, leavers })
    };
    scene.view.services.iter().filter_map(|service| spec(service)).collect()
}
