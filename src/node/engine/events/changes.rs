//! Derives events from the difference between two views of the cluster. Pure.
//!
//! Every node sees the whole cluster and derives the events itself, so no other node needs to be queried or available.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::event;
use crate::view::{
    InstanceState, InstanceView, NodeStatus, NodeView, RevisionHealth, RevisionStatus, RevisionView, SecretView,
    ServiceView, View,
};
use narun_core::ids::ServiceName;
use narun_core::time::Wall;
use narun_ledger_core::event_queue::Event;
use narun_spec::RunMode;

/// The revisions of a new service that count as new: those written this long before the current one. Views are compared
/// several times a second. Older revisions mean that this node has only now learned of the service.
const FIRST_REVISIONS_WITHIN: Duration = Duration::from_secs(1);

/// The stage of a revision's rollout.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Stage {
    Accepted,
    /// At least one instance of the revision has started.
    Rolling,
    /// All desired instances are ready.
    Healthy,
}

/// Compares views.
#[derive(Debug, Default)]
pub struct Changes {
    /// The furthest stage that each service's current revision has reached. A later failure does not lower it.
    stages: BTreeMap<ServiceName, (String, Stage)>,
}

impl Changes {
    /// Starts from the current state, which produces no events.
    pub fn since(view: &View) -> Self {
        let mut changes = Self::default();
        for service in view.services.iter() {
            changes.stages.insert(
                service.name.clone(),
                (service.current.id.clone(), stage(service, view.instances_of(&service.name))),
            );
        }
        changes
    }

    /// The events between two views, in a sensible order. Those whose time the view does not have happened `now`.
    pub fn between(&mut self, before: &View, after: &View, now: Wall) -> Vec<Event> {
        let mut events = of_nodes(&before.nodes, &after.nodes);
        let mut touched = self.of_services(before, after, &mut events);
        of_instances(&before.instances, &after.instances, &mut touched, &mut events);
        for name in &touched {
            if let Some(service) = after.service(name.as_str()) {
                events.extend(self.advance(service, &service.current, stage(service, after.instances_of(name))));
            }
        }
        if !Arc::ptr_eq(&before.apps, &after.apps) {
            events.extend(super::apps::between(&before.apps, &after.apps));
        }
        // A node that knew no snapshot has only now learned of the cluster's past.
        let losses = after.snapshots.failovers.iter().filter(|_| !before.snapshots.all.is_empty());
        events.extend(losses.filter(|loss| !before.snapshots.failovers.contains(loss)).map(|loss| Event {
            service: Some(loss.instance.service.to_string()),
            ..event("volume-failed-over", &loss.instance, loss.message.clone())
        }));
        let named = |noun: &str, before: BTreeMap<String, String>, after: BTreeMap<String, String>| {
            of_names(noun, &before, &after)
        };
        if !Arc::ptr_eq(&before.secrets, &after.secrets) {
            events.extend(named("secret", changed_secrets(before, after), changed_secrets(after, before)));
        }
        let files = |view: &View| {
            view.files
                .iter()
                .map(|one| (one.name.to_string(), format!("blake3:{}", one.content.hash.short())))
                .collect()
        };
        events.extend(named("file", files(before), files(after)));
        let tokens = |view: &View| {
            view.tokens
                .iter()
                .map(|one| (one.id.clone(), format!("`{}` for {}", one.token.right.word(), one.token.holder)))
                .collect()
        };
        events.extend(named("token", tokens(before), tokens(after)));
        let tickets = |view: &View| {
            view.tickets.iter().map(|one| (one.id.clone(), format!("valid until {}", one.expires))).collect()
        };
        events.extend(named("ticket", tickets(before), tickets(after)));
        events.iter_mut().filter(|event| event.at == Wall::default()).for_each(|event| event.at = now);
        events
    }

    /// Adds events for new revisions and deleted services, and returns the services that changed.
    fn of_services(&mut self, before: &View, after: &View, events: &mut Vec<Event>) -> BTreeSet<ServiceName> {
        let mut touched = BTreeSet::new();
        if Arc::ptr_eq(&before.services, &after.services) {
            return touched;
        }
        let mut old = before.services.iter().peekable();
        for service in after.services.iter() {
            while let Some(gone) = old.next_if(|one| one.name < service.name) {
                events.push(self.deleted(gone));
            }
            let known = old.next_if(|one| one.name == service.name);
            if known.is_some_and(|known| Arc::ptr_eq(known, service)) {
                continue;
            }
            touched.insert(service.name.clone());
            if known.is_some_and(|known| known.current.id == service.current.id) {
                continue;
            }
            // A revision can reach its last stages and be replaced between two views.
            let was_current = |one: &&RevisionView| known.is_some_and(|known| known.current.id == one.id);
            if let Some(replaced) = service.history.iter().find(was_current) {
                events.extend(self.advance(service, replaced, last_stage(replaced)));
            }
            for missed in missed(known.map(Arc::as_ref), service) {
                events.push(accepted(service, missed));
                events.extend(self.advance(service, missed, last_stage(missed)));
            }
            events.push(accepted(service, &service.current));
        }
        for gone in old {
            events.push(self.deleted(gone));
        }
        touched
    }

    fn deleted(&mut self, service: &ServiceView) -> Event {
        self.stages.remove(&service.name);
        let message = format!("`{}` was deleted", service.name);
        Event { service: Some(service.name.to_string()), ..event("service-deleted", &service.name, message) }
    }

    /// Returns an event for each stage up to `reached` that the revision had not reached before.
    fn advance(&mut self, service: &ServiceView, revision: &RevisionView, reached: Stage) -> Vec<Event> {
        let (name, RevisionView { id, number, .. }) = (&service.name, revision);
        let known = self.stages.get(name).filter(|(known, _)| known == id).map_or(Stage::Accepted, |(_, stage)| *stage);
        self.stages.insert(name.clone(), (id.clone(), known.max(reached)));
        let stages = [
            (Stage::Rolling, "revision-rolling", "is rolling out"),
            (Stage::Healthy, "revision-healthy", "is healthy"),
        ];
        let new = stages.into_iter().filter(|(stage, ..)| known < *stage && *stage <= reached);
        let event = |(_, kind, what)| event(kind, name, format!("revision {number} of `{name}` {what}"));
        new.map(event).map(|event| of_revision(service, *number, event)).collect()
    }
}

/// The revisions that were added and replaced between two views, oldest first.
fn missed<'a>(known: Option<&ServiceView>, service: &'a ServiceView) -> Vec<&'a RevisionView> {
    let current = &service.current;
    let earlier = service.history.iter().filter(|one| one.number < current.number);
    let mut missed: Vec<&RevisionView> = match known {
        Some(known) => earlier.filter(|one| one.number > known.current.number).collect(),
        None if current.cause == "restore" => Vec::new(),
        None => {
            let is_first = |one: &&RevisionView| {
                one.origin == current.origin
                    && one.cause != "delete"
                    && current.at.since(one.at) < FIRST_REVISIONS_WITHIN
            };
            earlier.filter(|one| one.status == RevisionStatus::Past).take_while(is_first).collect()
        }
    };
    missed.reverse();
    missed
}

/// The stage that a replaced revision is known to have reached.
fn last_stage(revision: &RevisionView) -> Stage {
    match revision.health {
        _ if revision.was_complete => Stage::Healthy,
        Some(RevisionHealth::Healthy) if !revision.stopped => Stage::Rolling,
        _ => Stage::Accepted,
    }
}

/// The versions of the secrets in `view` whose rows `other` does not share.
fn changed_secrets(view: &View, other: &View) -> BTreeMap<String, String> {
    let is_shared = |one: &Arc<SecretView>| {
        let place = other.secrets.binary_search_by(|row| row.name.cmp(&one.name));
        place.is_ok_and(|place| Arc::ptr_eq(&other.secrets[place], one))
    };
    let changed = view.secrets.iter().filter(|one| !is_shared(one));
    changed.map(|one| (one.name.to_string(), format!("version {}", one.version))).collect()
}

fn of_revision(service: &ServiceView, number: u32, event: Event) -> Event {
    Event { service: Some(service.name.to_string()), revision: Some(number), ..event }
}

fn accepted(service: &ServiceView, revision: &RevisionView) -> Event {
    let RevisionView { number, cause, author, reason, like, .. } = revision;
    let name = &service.name;
    let told = match (reason, like) {
        (Some(reason), Some(like)) => {
            event("revision-rolled-back", name, format!("`{name}` was rolled back to revision {like}: {reason}"))
        }
        _ => event("revision-accepted", name, format!("revision {number} of `{name}`: {cause} via `{author}`")),
    };
    of_revision(service, *number, told)
}

fn stage(service: &ServiceView, instances: &[InstanceView]) -> Stage {
    let desired: u32 = service.wanted.iter().map(|wanted| wanted.desired).sum();
    if service.current.stopped || service.current.spec.mode != RunMode::Service || desired == 0 {
        return Stage::Accepted;
    }
    let current = || instances.iter().filter(|one| one.wanted && one.current);
    // Under `start-first`, a node reports the old instance until the new one is ready.
    let is_starting = |one: &InstanceView| {
        let pending =
            one.pending.as_ref().filter(|pending| pending.is(service.current.number, service.current.launch_hash));
        service.current.spec.updates.order != Some(narun_spec::Order::StopFirst)
            && (service.current.spec.updates.starts_first() || service.current.spec.forwards_requests())
            && pending.is_some_and(|it| !it.cannot_start && it.reason.is_none())
    };
    match current().filter(|one| one.counts_as_ready()).count() {
        ready if ready as u64 >= u64::from(desired) => Stage::Healthy,
        _ if current().any(|one| one.state.has_process()) || instances.iter().any(is_starting) => Stage::Rolling,
        _ => Stage::Accepted,
    }
}

fn of_nodes(before: &[Arc<NodeView>], after: &[Arc<NodeView>]) -> Vec<Event> {
    let mut old: BTreeMap<_, _> = before.iter().map(|node| (node.key, node)).collect();
    let mut events = Vec::new();
    let mut tell = |kind: &str, node: &NodeView, what: &str| {
        let told = event(kind, &node.name, format!("node `{}` {what}", node.name));
        events.push(Event { node: Some(node.name.to_string()), ..told });
    };
    for node in after {
        match (old.remove(&node.key).map(|known| known.status), node.status) {
            (None, _) => tell("node-joined", node, "joined the cluster"),
            (Some(known), status) if known == status => {}
            (_, NodeStatus::Alive) => tell("node-up", node, "is up"),
            (_, NodeStatus::Suspect) => tell("node-suspect", node, "is not responding"),
            (_, NodeStatus::Down) => tell("node-down", node, "is down"),
            _ => {}
        }
    }
    for node in old.into_values() {
        tell("node-left", node, "left the cluster");
    }
    events
}

/// Both slices are sorted by service, index and node.
fn of_instances(
    before: &[InstanceView],
    after: &[InstanceView],
    touched: &mut BTreeSet<ServiceName>,
    events: &mut Vec<Event>,
) {
    let key = |one: &InstanceView| (one.service.clone(), one.index, one.node.clone());
    let mut old = before.iter().peekable();
    for new in after {
        while let Some(gone) =
            old.next_if(|one| (&one.service, one.index, &one.node) < (&new.service, new.index, &new.node))
        {
            events.extend(stopped(gone));
        }
        let known = old.next_if(|one| key(one) == key(new));
        if known == Some(new) {
            continue;
        }
        touched.insert(new.service.clone());
        of_instance(known, new, events);
    }
    events.extend(old.filter_map(stopped));
}

/// The event for an instance that disappeared from the view without a reported exit.
fn stopped(gone: &InstanceView) -> Option<Event> {
    gone.state.has_process().then(|| {
        let name = format!("{}-{}", gone.service, gone.index);
        let message = format!("`{name}` on `{}` was stopped", gone.node);
        Event {
            node: Some(gone.node.to_string()),
            service: Some(gone.service.to_string()),
            revision: Some(gone.revision),
            run: gone.run.map(|run| run.to_string()),
            ..event("instance-exited", &name, message)
        }
    })
}

fn of_instance(known: Option<&InstanceView>, new: &InstanceView, events: &mut Vec<Event>) {
    let name = format!("{}-{}", new.service, new.index);
    let tell = |kind: &str, message: String| Event {
        node: Some(new.node.to_string()),
        service: Some(new.service.to_string()),
        revision: Some(new.revision),
        run: new.run.map(|run| run.to_string()),
        ..event(kind, &name, message)
    };
    let place = format!("`{name}` on `{}`", new.node);
    if let Some(exit) = new.exit.filter(|exit| known.is_none_or(|known| known.exit != Some(*exit))) {
        let how = match (exit.code, exit.signal) {
            (Some(code), _) => format!("exited with code {code}"),
            (None, Some(signal)) => format!("was terminated by signal {signal}"),
            (None, None) => "exited".to_owned(),
        };
        let (kind, why) = match exit.oom_kills {
            0 => ("instance-exited", ""),
            _ => ("instance-out-of-memory", ", out of memory"),
        };
        events.push(Event {
            at: exit.at,
            run: known.and_then(|known| known.run).map(|run| run.to_string()),
            exit_code: exit.code,
            signal: exit.signal,
            ..tell(kind, format!("{place} {how}{why}"))
        });
    }
    let is_new_run =
        new.run.is_some() && known.is_none_or(|known| known.run != new.run || known.started_at != new.started_at);
    if let Some(at) = new.started_at.filter(|_| is_new_run && new.state == InstanceState::Running) {
        events.push(Event { at, ..tell("instance-started", format!("{place} was started")) });
    }
    let waits = |state| matches!(state, InstanceState::Backoff | InstanceState::CrashLoop);
    if waits(new.state) && known.is_none_or(|known| !waits(known.state)) {
        let until = new.retry_at.map(|at| format!(" until {at}")).unwrap_or_default();
        let why = new.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
        events.push(tell("instance-backing-off", format!("{place} is in backoff{until}{why}")));
    }
}

/// Events for named objects. Each map's value describes the part of the object that may change.
fn of_names(noun: &str, before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) -> Vec<Event> {
    let changed = after.iter().filter(|(name, what)| before.get(*name) != Some(what));
    let changed =
        changed.map(|(name, what)| event(&format!("{noun}-changed"), name, format!("{noun} `{name}`: {what}")));
    let gone = before.keys().filter(|name| !after.contains_key(*name));
    let gone = gone.map(|name| event(&format!("{noun}-deleted"), name, format!("{noun} `{name}` was removed")));
    changed.chain(gone).collect()
}
