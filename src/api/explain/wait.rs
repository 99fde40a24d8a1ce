//! Rollout progress of a revision, which `--wait` waits for. Pure.
//!
//! A revision is done when all its instances are ready at that revision and its binaries have enough copies. It has
//! failed when an instance cannot start or is in a crash loop, or when another revision replaced it or won against
//! it; narun keeps retrying regardless. With `restart: never`, it is done when all instances have exited with code 0.

use std::collections::BTreeMap;
use std::time::Duration;

use narun_core::ids::{NodeName, ServiceName};
use narun_core::time::Wall;
use narun_crdt::roster::PendingRevision;
use narun_describe::words::{self, awaited};
use narun_engine::services::rollbacks::ROLLBACK;
use narun_engine::view::{InstanceState, InstanceView, RevisionStatus, RevisionView, ServiceView, View};
use narun_engine::view::{Problem, ProblemCode};
use narun_spec::{Restart, RunMode};

/// For how long a wait without an ID refers to the revision that this node wrote: the default timeout of `--wait`.
const OWN_FOR: Duration = Duration::from_secs(60);

/// The state of a rollout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WaitState {
    Done,
    Waiting,
    Failed,
}

impl WaitState {
    /// The word in JSON.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Waiting => "waiting",
            Self::Failed => "failed",
        }
    }
}

/// The progress of a rollout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Progress {
    pub verdict: WaitState,
    /// Number of desired instances.
    pub desired: u32,
    /// Number of desired instances that are ready.
    pub ready: u32,
    /// With `restart: never`, the number of running instances.
    pub running: Option<u32>,
    /// What is missing, or what failed.
    pub reasons: Vec<String>,
}

impl Progress {
    fn failed(reason: String) -> Self {
        Self { verdict: WaitState::Failed, desired: 0, ready: 0, running: None, reasons: vec![reason] }
    }
}

/// The revision with this number that the responding node wrote. A node never uses a number twice.
fn own<'a>(view: &'a View, name: &ServiceName, number: u32) -> Option<&'a RevisionView> {
    let (service, me) = (view.service(name.as_str())?, view.me.name.as_ref()?);
    service.history.iter().find(|revision| revision.number == number && revision.author == me.as_str())
}

/// The ID of the revision whose number the engine has just returned. `changed` means that this node wrote it.
pub(crate) fn id_of(view: &View, name: &ServiceName, number: u32, changed: bool) -> Option<String> {
    let mut history = view.service(name.as_str())?.history.iter();
    let found = match changed {
        true => own(view, name, number),
        false => history.find(|revision| revision.number == number && revision.status != RevisionStatus::Superseded),
    };
    found.map(|revision| revision.id.clone())
}

/// The ID of the revision that a client probably means if it gives only a number: one that this node has just written.
pub(crate) fn recent_id(view: &View, name: &ServiceName, number: u32, now: Wall) -> Option<String> {
    own(view, name, number).filter(|own| now.since(own.at) < OWN_FOR).map(|own| own.id.clone())
}

/// The progress of revision `revision` of `name` in `view`. `id` distinguishes concurrent revisions with that number.
pub fn progress(view: &View, name: &ServiceName, revision: u32, id: Option<&str>) -> Progress {
    let Some(service) = view.service(name.as_str()) else {
        return Progress::failed(format!("service `{name}` was deleted"));
    };
    let current = &service.current;
    let has_lost = |one: &&RevisionView| Some(one.id.as_str()) == id && one.status == RevisionStatus::Superseded;
    let revision = match service.history.iter().find(has_lost) {
        // Both users asked for the same thing.
        Some(lost) if is_same(lost, current) => current.number,
        Some(lost) => return Progress::failed(lost_to(name, lost, current)),
        None => revision,
    };
    if current.number > revision
        && let Some(reason) = undone(service, revision)
    {
        return Progress::failed(reason);
    }
    if current.number > revision {
        let (number, author) = (current.number, &current.author);
        return Progress::failed(format!(
            "revision {revision} of `{name}` was replaced by revision {number} from `{author}`"
        ));
    }
    let mut reasons = Vec::new();
    if current.number < revision {
        reasons.push(format!("revision {revision} has not reached this node"));
    }
    let instances = || view.instances_of(name).iter();
    if current.stopped {
        let left = instances().filter(|instance| instance.state.has_process());
        reasons.extend(left.map(|instance| format!("instance {} is {}", place(instance), instance.state.word())));
        return finish(0, 0, reasons, Vec::new());
    }
    reasons.extend(missing_copies(view, name, current));
    if matches!(current.spec.mode, RunMode::Cron(_)) {
        return finish(0, 0, reasons, Vec::new());
    }

    let is_once = current.spec.supervision.restart == Restart::Never;
    let mut failed = Vec::new();
    let mut running = 0;
    let mut ready: BTreeMap<&NodeName, u32> = BTreeMap::new();
    for instance in instances().filter(|instance| instance.wanted) {
        if is_once && instance.current && instance.state.has_process() {
            running += 1;
            reasons.push(format!("instance {} is {}", place(instance), instance.state.word()));
        } else if is_ready(instance) {
            *ready.entry(&instance.node).or_default() += 1;
        } else if has_failed(instance, current) && !is_undone_soon(service, instance) {
            failed.push(describe(instance));
        } else {
            reasons.push(describe(instance));
        }
    }
    // Surplus instances must have exited too.
    let surplus = instances().filter(|instance| !instance.wanted && instance.state.has_process());
    reasons.extend(surplus.map(|instance| format!("instance {} has not exited", place(instance))));
    let is_held_by = |problem: &&Problem| {
        let is_target = || instances().any(|instance| instance.wanted && instance.node.as_str() == problem.subject);
        problem.code == ProblemCode::TunnelUnreachable && is_target()
    };
    if !reasons.is_empty() {
        reasons
            .extend(view.problems.iter().filter(is_held_by).map(|it| format!("node `{}`: {}", it.subject, it.message)));
    }
    reasons.extend(short(view, service, &ready));
    let desired = service.wanted.iter().map(|wanted| wanted.desired).sum();
    Progress { running: is_once.then_some(running), ..finish(desired, ready.values().sum(), reasons, failed) }
}

fn is_same(one: &RevisionView, other: &RevisionView) -> bool {
    (one.launch_hash, &one.spec, one.stopped) == (other.launch_hash, &other.spec, other.stopped)
}

/// The failure message for a revision that lost against a concurrent one.
fn lost_to(name: &ServiceName, lost: &RevisionView, winner: &RevisionView) -> String {
    let RevisionView { number, cause, author, spec, .. } = winner;
    format!(
        "revision {} of `{name}` (tag `{}`) lost to a concurrent change: revision {number} (tag `{}`, {cause} via `{author}`) is current",
        lost.number, lost.spec.tag, spec.tag
    )
}

fn finish(desired: u32, ready: u32, missing: Vec<String>, failed: Vec<String>) -> Progress {
    let (verdict, reasons) = match (missing.is_empty(), failed.is_empty()) {
        (_, false) => (WaitState::Failed, failed),
        (false, true) => (WaitState::Waiting, missing),
        (true, true) => (WaitState::Done, Vec::new()),
    };
    Progress { verdict, desired, ready, running: None, reasons }
}

/// Whether an instance is ready at the current revision.
fn is_ready(instance: &InstanceView) -> bool {
    instance.current && instance.counts_as_ready()
}

/// The failure message for a revision that narun rolled back automatically.
fn undone(service: &ServiceView, revision: u32) -> Option<String> {
    let next = service.history.iter().rev().find(|later| later.number > revision)?;
    let (reason, like) = (next.reason.as_ref()?, next.like?);
    let name = &service.name;
    Some(format!(
        "revision {revision} of `{name}` was rolled back, revision {} restores revision {like}: {reason}",
        next.number
    ))
}

/// Whether the instance's revision will be rolled back at its deadline. Until then the instance is retried.
fn is_undone_soon(service: &ServiceView, instance: &InstanceView) -> bool {
    let current = &service.current;
    instance.replaced && instance.pending.is_none() && current.spec.rolls_back() && current.cause != ROLLBACK
}

/// Whether an instance has failed at this revision, so that waiting longer is pointless.
fn has_failed(instance: &InstanceView, revision: &RevisionView) -> bool {
    if let Some(pending) = &instance.pending {
        return pending.cannot_start && pending.is(revision.number, revision.launch_hash);
    }
    match instance.state {
        _ if !instance.current => false,
        InstanceState::CrashLoop => true,
        InstanceState::Finished => !instance.ready,
        _ => false,
    }
}

/// Describes desired instances that no node reports, not even as pending.
fn short(view: &View, service: &ServiceView, ready: &BTreeMap<&NodeName, u32>) -> Vec<String> {
    let on = |node: &NodeName| {
        view.instances_of(&service.name).iter().filter(|instance| instance.wanted && instance.node == *node).count()
    };
    let mut reasons = Vec::new();
    for wanted in &service.wanted {
        match &wanted.node {
            None if wanted.desired > 0 => {
                let why = wanted.why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
                reasons.push(format!("no node can take {} of the instances{why}", wanted.desired));
            }
            None => {}
            Some(node) => {
                let listed = on(node);
                let up = ready.get(node).copied().unwrap_or_default();
                if up < wanted.desired && listed < wanted.desired as usize {
                    reasons.push(format!("{up} of {} instances are ready on node `{node}`", wanted.desired));
                }
            }
        }
    }
    reasons
}

fn missing_copies(view: &View, name: &ServiceName, revision: &RevisionView) -> Vec<String> {
    let wanted = view.copies.wanted;
    let copies = revision
        .images
        .iter()
        .map(|image| (image, image.blobs().map(|blob| view.copies.of(&blob.hash).len()).min().unwrap_or(0)));
    copies
        .filter(|(_, count)| (*count as u64) < u64::from(wanted))
        .map(|(image, count)| {
            format!("{count} of {wanted} copies of `{}` are stored", image.object_name(name, &revision.spec.tag))
        })
        .collect()
}

fn place(instance: &InstanceView) -> String {
    format!("`{}-{}` on node `{}`", instance.service, instance.index, instance.node)
}

fn describe(instance: &InstanceView) -> String {
    let state = match instance.state {
        InstanceState::Backoff => "waiting to restart",
        InstanceState::Fetching if instance.error.is_some() => "waiting",
        state => state.word(),
    };
    let mut text = format!("instance {} is {state}", place(instance));
    match (instance.state, instance.current, instance.ready) {
        (InstanceState::Running, false, _) => text.push_str(&format!(" at revision {}", instance.revision)),
        (InstanceState::Running, true, false) => match &instance.unhealthy {
            Some(wrong) => text.push_str(&format!(", but not healthy yet: {wrong}")),
            None => text.push_str(", but not ready yet"),
        },
        _ => {}
    }
    if let Some(error) = &instance.error {
        text.push_str(&format!(": {error}"));
    }
    if let Some(PendingRevision { revision, cannot_start, reason, .. }) = &instance.pending {
        let what = if *cannot_start { "cannot start" } else { words::waiting(awaited(reason.as_deref())) };
        text.push_str(&format!("; revision {revision} {what} there"));
        text.extend(reason.iter().map(|reason| format!(": {reason}")));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::testing::{WEB, revision, settled};

    /// A rolled-out service, and a revision of this node that lost to it.
    fn conflict(number: u32, spec: &str) -> View {
        let mut view = settled();
        let service = Arc::make_mut(&mut Arc::make_mut(&mut view.services)[0]);
        service.current.author = "n2".into();
        service.history[0] = service.current.clone();
        let lost = RevisionView { id: "lost".into(), status: RevisionStatus::Superseded, ..revision(number, spec) };
        service.history.insert(0, lost);
        view
    }

    #[test]
    fn a_revision_that_lost_fails_and_names_the_winner() {
        let web = ServiceName::new("web").unwrap();
        for number in [2, 3] {
            let view = conflict(number, "{name: web, tag: mine}");
            let id = id_of(&view, &web, number, true);
            let Progress { verdict, reasons, .. } = progress(&view, &web, number, id.as_deref());
            assert_eq!(verdict, WaitState::Failed);
            assert!(reasons[0].ends_with("revision 2 (tag `v1`, deploy via `n2`) is current"), "{reasons:?}");
            assert_eq!(recent_id(&view, &web, number, Wall(3_000)), id);
            assert_eq!(recent_id(&view, &web, number, Wall(3_000).plus(OWN_FOR)), None);
            let winner = id_of(&view, &web, 2, false);
            assert_eq!(progress(&view, &web, 2, winner.as_deref()).verdict, WaitState::Done);
        }
        assert_eq!(progress(&conflict(2, WEB), &web, 2, Some("lost")).verdict, WaitState::Done, "it is the same");
    }
}
