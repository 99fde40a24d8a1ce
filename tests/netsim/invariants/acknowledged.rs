//! Acknowledged writes survive a crash of the accepting node and eventually reach all nodes. Deleted services do not
//! reappear.

use narun_crdt::document::REVISIONS_MAX;
use narun_engine::view::{ServiceView, View};

use super::Check;
use crate::journal::{Deployed, Journal};
use crate::world::World;

/// Checks that a node that has just restarted, and has not yet heard from any peer, knows every write it acknowledged.
pub(crate) fn after_a_restart(world: &World, host: usize) {
    // Another node's deletion with `--keep-data` writes a stopped revision first, which may have arrived alone.
    let result = keeps(&world.journal, &[host], &world.view(host), |shown| shown.current.cause == "delete");
    world.trace.verdict(Check::WritesSurvive, result.map_err(|text| format!("after a restart, n{host} {text}")));
}

/// Every node knows all writes that a running node acknowledged, and none that were not requested.
pub(crate) fn kept_everywhere(world: &World) -> Result<(), String> {
    let up = world.up();
    for host in &up {
        let view = world.view(*host);
        keeps(&world.journal, &up, &view, |_| false).map_err(|text| format!("n{host} {text}"))?;
        whole(&world.journal, &view).map_err(|text| format!("n{host} {text}"))?;
    }
    Ok(())
}

fn keeps(
    journal: &Journal,
    at: &[usize],
    view: &View,
    may_remain: impl Fn(&ServiceView) -> bool,
) -> Result<(), String> {
    for (service, mark) in journal.owed(at) {
        let shown = view.services.iter().find(|shown| shown.name == service);
        let shown = shown.ok_or_else(|| format!("does not know `{service}`, deployed as {mark}"))?;
        if shown.history.len() < REVISIONS_MAX && !shown.history.iter().any(|revision| revision.spec.tag == mark) {
            return Err(format!("knows `{service}` and not its deploy {mark}"));
        }
    }
    for service in journal.buried(at) {
        // The journal lacks the revisions that narun writes by itself, and those of an app's parts.
        let is_shown =
            view.service(service.as_str()).is_some_and(|shown| shown.current.reason.is_none() && !may_remain(shown));
        if is_shown && !view.apps.owners.contains_key(&service) {
            return Err(format!("shows `{service}`, which was deleted"));
        }
    }
    Ok(())
}

/// Each revision matches exactly one request, and is never a mixture of two.
fn whole(journal: &Journal, view: &View) -> Result<(), String> {
    let deployments = journal.deployments();
    // A deleted part can be restored on its own.
    let was_part = |name| view.apps.owners.contains_key(name) || journal.was_part(name);
    for service in view.services.iter().filter(|service| !was_part(&service.name)) {
        for revision in &service.history {
            let spec = &revision.spec;
            let asked = deployments.get(&(service.name.clone(), spec.tag.clone()));
            let same = asked == Some(&Deployed::of(spec, &revision.images));
            if !same {
                return Err(format!("shows {} {}, which nobody asked for: {spec:?}", service.name, revision.id));
            }
        }
    }
    Ok(())
}
