//! Builds the view that users see from the engine's state. Pure.

mod moves;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use narun_blobs_core::plan::COPIES;
use narun_core::confinement::Enforced;
use narun_core::ids::{BlobHash, NodeKey, NodeName, ServiceName};
use narun_core::reason::{InstanceSubject, Reason};
use narun_crdt::admission::Admission;
use narun_crdt::failure::Failure;
use narun_crdt::roster::{Facts, HashPart, InstanceReport, PendingRevision, State};

use crate::components::Component;
use crate::services::outcomes::Outcomes;
use crate::services::placement::Assignment;
use crate::services::{Rev, Service};
use crate::view::{
    CopiesView, InstanceState, InstanceView, Me, NodeStatus, NodeView, Problem, ProblemCode, RevisionView, ServiceView,
    View, WantedView, clock_off,
};
use crate::{ClusterState, Engine};

/// How long an overridden deletion or a rolled-back update is reported: long enough for a user to run `narun status`.
pub(crate) const OUTLIVED_SHOWN: Duration = Duration::from_secs(24 * 3600);

/// The latest view. Unchanged sections keep their allocation.
#[derive(Debug)]
pub(crate) struct ReadModel {
    view: Arc<View>,
}

impl ReadModel {
    pub(crate) fn new(me: Arc<Me>) -> Self {
        Self { view: Arc::new(View { me, ..View::default() }) }
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.view.clone()
    }

    /// Replaces the view. Returns true if it changed.
    fn update(&mut self, new: View) -> bool {
        let old = &*self.view;
        let view = View {
            me: old.me.clone(),
            nodes: new.nodes,
            services: new.services,
            apps: keep(&old.apps, new.apps),
            instances: keep(&old.instances, new.instances),
            leftover_runs: keep(&old.leftover_runs, new.leftover_runs),
            routes: keep(&old.routes, new.routes),
            certificates: new.certificates,
            backup_targets: new.backup_targets,
            snapshots: new.snapshots,
            settings: new.settings,
            notifications: new.notifications,
            departed: keep(&old.departed, new.departed),
            files: keep(&old.files, new.files),
            secrets: keep(&old.secrets, new.secrets),
            volumes: keep(&old.volumes, new.volumes),
            copies: keep(&old.copies, new.copies),
            tickets: keep(&old.tickets, new.tickets),
            tokens: keep(&old.tokens, new.tokens),
            token_rules: keep(&old.token_rules, new.token_rules),
            workflows: keep(&old.workflows, new.workflows),
            audit_entries: keep(&old.audit_entries, new.audit_entries),
            problems: keep(&old.problems, new.problems),
            former: keep(&old.former, new.former),
            is_ledger_upgraded: new.is_ledger_upgraded,
            awaits_upgrade: new.awaits_upgrade,
            awaits_catalog: new.awaits_catalog,
            overlooked: new.overlooked,
        };
        let same = Arc::ptr_eq(&old.nodes, &view.nodes)
            && Arc::ptr_eq(&old.services, &view.services)
            && Arc::ptr_eq(&old.apps, &view.apps)
            && Arc::ptr_eq(&old.instances, &view.instances)
            && Arc::ptr_eq(&old.leftover_runs, &view.leftover_runs)
            && Arc::ptr_eq(&old.routes, &view.routes)
            && Arc::ptr_eq(&old.certificates, &view.certificates)
            && Arc::ptr_eq(&old.backup_targets, &view.backup_targets)
            && Arc::ptr_eq(&old.snapshots, &view.snapshots)
            && Arc::ptr_eq(&old.settings, &view.settings)
            && Arc::ptr_eq(&old.notifications, &view.notifications)
            && Arc::ptr_eq(&old.departed, &view.departed)
            && Arc::ptr_eq(&old.files, &view.files)
            && Arc::ptr_eq(&old.secrets, &view.secrets)
            && Arc::ptr_eq(&old.volumes, &view.volumes)
            && Arc::ptr_eq(&old.copies, &view.copies)
            && Arc::ptr_eq(&old.tickets, &view.tickets)
            && Arc::ptr_eq(&old.tokens, &view.tokens)
            && Arc::ptr_eq(&old.token_rules, &view.token_rules)
            && Arc::ptr_eq(&old.workflows, &view.workflows)
            && Arc::ptr_eq(&old.audit_entries, &view.audit_entries)
            && Arc::ptr_eq(&old.problems, &view.problems)
            && Arc::ptr_eq(&old.former, &view.former)
            && (old.is_ledger_upgraded, old.awaits_upgrade) == (view.is_ledger_upgraded, view.awaits_upgrade)
            && old.awaits_catalog == view.awaits_catalog
            && old.overlooked == view.overlooked;
        if !same {
            self.view = Arc::new(view);
        }
        !same
    }
}

/// Whether a row matches a member's facts.
fn shows(row: &NodeView, member: &Admission, facts: Option<&Facts>) -> bool {
    let Some(facts) = facts else {
        return row.started_at.is_none() && row.role == member.role && row.addresses == member.addresses;
    };
    row.started_at == Some(facts.started_at)
        && row.role == member.role
        && row.os.as_deref() == Some(&facts.platform.os)
        && row.arch.as_deref() == Some(&facts.platform.arch)
        && row.version.as_deref() == Some(&facts.version)
        && row.addresses == facts.addresses
        && row.labels.iter().map(|(key, value)| (key, value)).eq(&facts.labels)
        && row.capacity == facts.capacity
        && row.zones == facts.zones
        && row.clock_ahead_ms == facts.clock_ahead_ms
        && row.programs == facts.programs
        && row.proxy == facts.proxy
}

/// A node's HTTPS address: the one that it is bound to, or else the host at which other nodes reach it. An address that
/// a user has set takes precedence, because it usually leads through NAT.
fn http_of(facts: &Facts, set: &[String]) -> Option<String> {
    if let (Some(ip), []) = (facts.http_ip, set) {
        return Some(SocketAddr::new(ip, facts.http?).to_string());
    }
    let (host, _) = set.first().or(facts.addresses.first())?.rsplit_once(':')?;
    Some(format!("{host}:{}", facts.http?))
}

fn keep<T: PartialEq>(old: &Arc<T>, new: Arc<T>) -> Arc<T> {
    if Arc::ptr_eq(old, &new) || *old == new { old.clone() } else { new }
}

impl Engine {
    /// Rebuilds the sections of the view that may have changed. Returns true if any did.
    pub(crate) fn update_view(&mut self) -> bool {
        let dirty = &mut self.dirty;
        let all = std::mem::take(&mut dirty.view);
        let rows = std::mem::take(&mut dirty.rows);
        let some_instances = std::mem::take(&mut dirty.instances) || all || !rows.is_empty();
        // Nodes show how many instances they run.
        let some_nodes = std::mem::take(&mut dirty.nodes) || some_instances;
        let mut parts = std::mem::take(&mut dirty.holders);
        parts.extend(HashPart::all().filter(|_| all));
        let some_holders = !parts.is_empty();
        let some_files = std::mem::take(&mut dirty.files) || all;
        let some_tickets = std::mem::take(&mut dirty.tickets) || all;
        let some_audit_entries = std::mem::take(&mut dirty.audit_entries) || all;
        let secret_rows = std::mem::take(&mut dirty.secret_rows);
        let some_problems = std::mem::take(&mut dirty.problems) || !secret_rows.is_empty();
        if !(some_nodes || some_holders || some_files || some_tickets || some_audit_entries || some_problems) {
            return false;
        }
        let mut view = View::clone(&self.cluster.read_model.view);
        view.overlooked = self.overlooked;
        view.apps = self.cluster.apps.view.clone();
        view.certificates = self.components.certificates.view();
        view.backup_targets = self.cluster.targets.view();
        view.snapshots = self.components.snapshots.view();
        view.settings = self.cluster.settings.view();
        view.notifications = self.components.notifications.view();
        if some_instances {
            view.instances = Arc::new(self.cluster.instance_views());
        }
        if some_nodes {
            view.nodes = self.cluster.node_views(&view.nodes, &view.instances);
            view.routes = Arc::new(self.cluster.route_views());
            view.leftover_runs = Arc::new(self.cluster.leftover_runs());
        }
        if some_files {
            view.files = Arc::new(self.cluster.files.views());
            view.workflows = Arc::new(self.cluster.workflow_views());
        }
        if all {
            view.secrets = Arc::new(self.cluster.secret_views());
        } else {
            self.cluster.renew_secret_views(&mut view.secrets, &secret_rows);
        }
        if some_files || some_instances {
            view.volumes = Arc::new(self.cluster.volume_views());
        }
        if some_holders {
            view.copies = Arc::new(self.cluster.copies_view(&view.copies, &parts));
        }
        if all {
            view.former = Arc::new(self.cluster.former_members());
            view.departed = Arc::new(self.cluster.departed());
            view.is_ledger_upgraded = self.cluster.runs.runner().is_upgraded();
            view.awaits_upgrade = self.cluster.awaits_upgrade();
            view.awaits_catalog = self.awaits_catalog.is_some();
            view.services = self.cluster.service_rows(&view.services);
        } else {
            self.cluster.renew_rows(&mut view.services, &rows);
        }
        if some_tickets {
            view.tickets = Arc::new(self.tickets.view(self.cluster.now.wall));
            view.tokens = Arc::new(self.cluster.token_views());
            view.token_rules = Arc::new(self.cluster.token_rules.clone());
        }
        if some_audit_entries {
            view.audit_entries = Arc::new(self.cluster.reports.audit_entries().clone());
        }
        view.problems = Arc::new(self.problems(&view));
        self.cluster.read_model.update(view)
    }

    pub(crate) fn problems(&self, view: &View) -> Vec<Problem> {
        let (nodes, services, instances) = (&view.nodes[..], &view.services[..], &view.instances[..]);
        let mut problems = Vec::new();
        let mut tell = |subject: &dyn std::fmt::Display, code: ProblemCode, message: String, hint: &str| {
            problems.push(Problem { subject: subject.to_string(), code, message, hint: hint.to_owned() });
        };
        for node in nodes.iter().filter(|node| node.status == NodeStatus::Down) {
            let text = Reason::OutOfReach { since: node.since.to_string() }.to_string();
            let hint = "check that the host is up and reachable; `systemctl start narun` or `narun start` there resumes the node";
            tell(&node.name, ProblemCode::OutOfReach, text, hint);
        }
        for (name, code, text, hint) in self.cluster.link_problems() {
            tell(&name, code, text, hint);
        }
        for node in nodes.iter().filter(|node| node.status != NodeStatus::Down) {
            if let Some(ahead) = node.clock_ahead_ms {
                let text = format!("{}: it does not fire cron slots", clock_off(ahead));
                let hint = "correct the clock; `timedatectl` shows whether time synchronisation is active";
                tell(&node.name, ProblemCode::WrongClock, text, hint);
            }
        }
        for (name, text) in zones_told(nodes, self.cluster.config.host_zones.as_deref()) {
            let hint = "upgrade narun on that node: in zones whose rules changed, cron slots may be an hour off or differ between nodes";
            tell(&name, ProblemCode::OldTimeZones, text, hint);
        }
        if let Some((name, text, hint)) = self.cluster.what_waits_for_the_clock() {
            tell(&name, ProblemCode::ClockRolledBack, text, hint);
        }
        for node in nodes.iter().filter(|node| node.status != NodeStatus::Down) {
            for trouble in self.cluster.reports.facts(&node.key).into_iter().flat_map(|facts| &facts.host_problems) {
                let kind = trouble.message.split(':').next().unwrap_or_default();
                tell(&node.name, ProblemCode::Host(kind.to_owned()), trouble.message.clone(), &trouble.hint);
            }
        }
        for name in self.cluster.services.unreadable() {
            let text = "written by a newer version of narun; its instances here are left as they are".to_owned();
            tell(name, ProblemCode::NewerVersion, text, "upgrade narun on this node");
        }
        for service in self.cluster.services.iter() {
            let Some(deletion) = &service.outlived else { continue };
            if self.cluster.now.wall.since(deletion.at) < OUTLIVED_SHOWN {
                let by = deletion.by.and_then(|key| self.cluster.name_of(&key));
                let by = by.map_or_else(String::new, |node| format!(" on `{node}`"));
                let (at, kept, elsewhere) = (deletion.at, deletion.kept.number, &service.current.revision.author_name);
                let text = format!(
                    "was deleted{by} at {at} but still exists: revision {kept} was created on `{elsewhere}` while the two nodes could not reach each other"
                );
                let hint = format!("`narun service delete {}` deletes it permanently", service.name);
                tell(&service.name, ProblemCode::DeletionOutlived, text, &hint);
            }
        }
        for service in self.cluster.services.iter() {
            let revision = &service.current.revision;
            let (Some(reason), Some(like)) = (&revision.reason, revision.like) else { continue };
            let is_said = revision
                .app
                .as_ref()
                .is_some_and(|of| self.cluster.apps.has_answered(&of.app, &service.name, revision.at));
            if self.cluster.now.wall.since(revision.at) < OUTLIVED_SHOWN && !is_said {
                let undone = revision.parent.map_or(0, |parent| parent.number);
                let text =
                    format!("the update to revision {undone} failed and was rolled back to revision {like}: {reason}");
                let hint = "fix the error and deploy again; `narun service history` shows both revisions";
                tell(&service.name, ProblemCode::UndoneUpdate, text, hint);
            }
        }
        for service in services {
            let unplaced: u32 =
                service.wanted.iter().filter(|wanted| wanted.node.is_none()).map(|wanted| wanted.desired).sum();
            if unplaced > 0 {
                let why = service.wanted.iter().find_map(|wanted| wanted.why.as_deref()).unwrap_or_default();
                let instances = if unplaced == 1 { "instance" } else { "instances" };
                let text = format!("no node can run {unplaced} {instances}: {why}");
                let hint = if self.cluster.is_left_to_majority(&service.name) {
                    "they may still run on the other nodes; restore the connection, or remove the nodes that are gone for \
                     good with `narun node remove`"
                } else if self.cluster.services.get(&service.name).is_some_and(|it| self.cluster.is_between_holders(it))
                {
                    "this is brief during a deploy or a move; if it lasts, see the problems of its volumes and the ledger"
                } else {
                    "add a node or a binary, label or uncordon a node, or deploy with other constraints"
                };
                tell(&service.name, ProblemCode::NoNodeFits, text, hint);
            } else if let Some(why) = self.cluster.successor_obstacles(&service.name) {
                let hint = "bring its node back, label or uncordon another, or deploy with other constraints";
                tell(&service.name, ProblemCode::NoNodeFits, format!("no node can take it over: {why}"), hint);
            } else if let Some(why) = self.cluster.pre_deploy_obstacles(&service.name, instances) {
                let hint = "it runs only on a node that may start the service; change that node, or deploy to another";
                tell(&service.name, ProblemCode::NoNodeFits, format!("no node can run `preDeploy`: {why}"), hint);
            } else if let Some(part) =
                self.cluster.services.get(&service.name).filter(|it| self.cluster.is_awaited_nowhere(it))
            {
                let text =
                    format!("its app waits for it, but no node can run it: {}", self.cluster.obstacles(part, None));
                tell(&service.name, ProblemCode::NoNodeFits, text, "label a node, or deploy with other constraints");
            }
            if let Some(text) = self.cluster.missing_program(&service.name) {
                tell(
                    &service.name,
                    ProblemCode::MissingProgram,
                    text,
                    "install it on those nodes; they detect it automatically",
                );
            }
            for wanted in &service.wanted {
                let Some(node) = &wanted.node else { continue };
                if nodes.binary_search_by(|known| known.name.cmp(node)).is_err() {
                    tell(
                        &service.name,
                        ProblemCode::UnknownNode,
                        format!("names the node `{node}`, which is not a member"),
                        "join that node to the cluster, or deploy without it",
                    );
                }
            }
        }
        for one in instances.iter().filter(|one| one.wanted && !self.cluster.is_waiting_to_start(one)) {
            let instance = format!("{}-{}", one.service, one.index);
            let id = InstanceSubject { instance: &instance, node: one.node.as_str() };
            // Waiting for `preDeploy`, or for a new instance that still has time, is not a problem.
            if let Some(PendingRevision { revision, reason: Some(reason), cannot_start, is_starting, .. }) =
                &one.pending
                && (*cannot_start || !(*is_starting || Reason::parse(reason).is_routine_wait()))
            {
                let text = format!("revision {revision} cannot replace revision {}: {reason}", one.revision);
                let hint = "narun keeps the instance at its old revision and retries";
                tell(&id, ProblemCode::Retried, text, hint);
            }
            // A program that exited successfully and is restarted after a second is not a problem.
            let is_well = one.state == InstanceState::Backoff
                && one.error.as_deref().map(Reason::parse) == Some(Reason::exited(0));
            // An error that blocks both revisions is reported once.
            let is_said = one.pending.as_ref().is_some_and(|pending| pending.reason == one.error);
            let Some(error) = one.error.as_ref().filter(|_| !is_well && !is_said) else { continue };
            // Waiting for `preDeploy`, for another part or for a drain is not a problem; a failure is.
            let reason = Reason::parse(error);
            if reason.is_routine_wait() {
                continue;
            }
            let has_volumes =
                || self.cluster.services.get(&one.service).is_some_and(|it| it.current.spec.uses_volumes());
            let hint = match one.state {
                InstanceState::Stopped if has_volumes() => {
                    "it stays with its volumes, which `narun volume move` takes to another node; `narun node info` \
                     shows the node's labels and whether it is drained"
                }
                InstanceState::Stopped => "`narun node info` shows the node's labels and whether it is drained",
                InstanceState::Finished => "it is not retried until `service start`, `service restart` or a new deploy",
                _ if matches!(reason, Reason::PreDeployFailed { .. }) => "see `narun logs` for details",
                _ => "narun retries automatically; see `narun logs` for details",
            };
            let text = match one.state {
                InstanceState::Stopped => format!("stopped: {error}"),
                InstanceState::CrashLoop => {
                    let next = one.retry_at.map(|at| format!(", next attempt at {at}")).unwrap_or_default();
                    format!("crash-loop, {} restarts{next}: {error}", one.restarts)
                }
                state => format!("{}, {} restarts: {error}", state.word(), one.restarts),
            };
            let code = match one.state {
                InstanceState::Stopped => ProblemCode::Stopped,
                InstanceState::Finished => ProblemCode::Finished,
                InstanceState::CrashLoop => ProblemCode::CrashLoop,
                _ => ProblemCode::Retried,
            };
            tell(&id, code, text, hint);
        }
        if let Some((text, hint)) = self.cluster.rollback_reason() {
            tell(&self.cluster.config.name, ProblemCode::DiskRolledBack, text.to_owned(), hint);
        }
        if let Some((text, hint)) = self.cluster.why_nothing_fires() {
            tell(&self.cluster.config.name, ProblemCode::NoSlotFires, text, hint);
        }
        if self.overlooked > 0 {
            let text = format!("a full reconciliation found missed changes {} times", self.overlooked);
            tell(
                &self.cluster.config.name,
                ProblemCode::Overlooked,
                text,
                "this is a bug in narun: report it with the version and the commands that you ran",
            );
        }
        for ((key, kind), (count, last)) in &self.refused {
            if let Some(name) =
                self.cluster.name_of(key).filter(|_| self.cluster.now.mono.since(*last) < OUTLIVED_SHOWN)
            {
                let hint = "check that host: its narun is faulty, or another program is impersonating it";
                tell(name, ProblemCode::BadMessages(kind.to_string()), format!("sent {count} {kind}"), hint);
            }
        }
        problems.extend(self.cluster.memory_problems());
        problems.extend(self.cluster.app_problems());
        problems.extend(self.cluster.volume_problems());
        problems.extend(self.cluster.traffic_problems(&view.routes));
        problems.extend(self.components.all().into_iter().flat_map(Component::problems).cloned());
        problems
    }
}

impl ClusterState {
    /// All members by name. Unchanged rows keep their allocation, and so does an unchanged list, because a large
    /// cluster has many rows and few changes.
    fn node_views(&self, before: &Arc<Vec<Arc<NodeView>>>, instances: &[InstanceView]) -> Arc<Vec<Arc<NodeView>>> {
        let mut running: BTreeMap<NodeKey, u32> = BTreeMap::new();
        for instance in instances.iter().filter(|instance| instance.state == InstanceState::Running) {
            *running.entry(instance.node_key).or_default() += 1;
        }
        let mut nodes: Vec<(&NodeKey, &Admission)> = self.nodes.members().iter().collect();
        nodes.sort_by(|a, b| a.1.name.cmp(&b.1.name));
        let mut known = before.iter().peekable();
        let mut rows = Vec::with_capacity(nodes.len());
        for (key, member) in nodes {
            let facts = self.reports.facts(key);
            let (status, since) = self.nodes.status(key);
            let instances_here = running.get(key).copied().unwrap_or(0);
            let drain = self.drain_view(key, instances);
            while known.next_if(|row| row.name < member.name).is_some() {}
            let same = known.next_if(|row| row.name == member.name).filter(|row| {
                row.key == *key
                    && (row.status, row.since, row.instances) == (status, since, instances_here)
                    && row.drain == drain
                    && row.set_addresses == self.node_settings.addresses(key)
                    && row.http == facts.and_then(|facts| http_of(facts, self.node_settings.addresses(key)))
                    && shows(row, member, facts)
            });
            let view = || NodeView {
                key: *key,
                name: member.name.clone(),
                status,
                since,
                is_me: *key == self.me,
                role: member.role,
                os: facts.map(|facts| facts.platform.os.clone()),
                arch: facts.map(|facts| facts.platform.arch.clone()),
                version: facts.map(|facts| facts.version.clone()),
                addresses: facts.map_or_else(|| member.addresses.clone(), |facts| facts.addresses.clone()),
                labels: facts.map_or_else(Vec::new, |facts| facts.labels.clone().into_iter().collect()),
                joined_at: member.at,
                started_at: facts.map(|facts| facts.started_at),
                instances: instances_here,
                capacity: facts.and_then(|facts| facts.capacity.clone()),
                drain: drain.clone(),
                set_addresses: self.node_settings.addresses(key).to_vec(),
                zones: facts.and_then(|facts| facts.zones.clone()),
                clock_ahead_ms: facts.and_then(|facts| facts.clock_ahead_ms),
                programs: facts.map_or_else(BTreeMap::new, |facts| facts.programs.clone()),
                http: facts.and_then(|facts| http_of(facts, self.node_settings.addresses(key))),
                proxy: facts.and_then(|facts| facts.proxy),
            };
            rows.push(same.cloned().unwrap_or_else(|| Arc::new(view())));
        }
        let is_same = rows.len() == before.len() && rows.iter().zip(&**before).all(|(a, b)| Arc::ptr_eq(a, b));
        if is_same { before.clone() } else { Arc::new(rows) }
    }

    /// All services by name. Unchanged rows keep their allocation, and so does an unchanged list.
    fn service_rows(&self, before: &Arc<Vec<Arc<ServiceView>>>) -> Arc<Vec<Arc<ServiceView>>> {
        let mut known = before.iter().peekable();
        let row = |service: &Service| {
            let new = self.service_view(service);
            while known.next_if(|row| row.name < new.name).is_some() {}
            known.next_if(|row| ***row == new).cloned().unwrap_or_else(|| Arc::new(new))
        };
        let rows: Vec<Arc<ServiceView>> = self.services.iter().map(row).collect();
        let is_same = rows.len() == before.len() && rows.iter().zip(&**before).all(|(a, b)| Arc::ptr_eq(a, b));
        if is_same { before.clone() } else { Arc::new(rows) }
    }

    /// Rebuilds only the named rows. A deploy changes one of up to ten thousand.
    fn renew_rows(&self, rows: &mut Arc<Vec<Arc<ServiceView>>>, names: &BTreeSet<ServiceName>) {
        for name in names {
            let new = self.services.get(name).map(|service| self.service_view(service));
            match (rows.binary_search_by(|row| row.name.cmp(name)), new) {
                (Ok(place), Some(new)) if *rows[place] == new => {}
                (Ok(place), Some(new)) => Arc::make_mut(rows)[place] = Arc::new(new),
                (Ok(place), None) => drop(Arc::make_mut(rows).remove(place)),
                (Err(place), Some(new)) => Arc::make_mut(rows).insert(place, Arc::new(new)),
                (Err(_), None) => {}
            }
        }
    }

    fn service_view(&self, service: &Service) -> ServiceView {
        let mut desired: BTreeMap<Option<NodeName>, u32> = BTreeMap::new();
        for assignment in self.assignments.get(&service.name).into_iter().flatten() {
            *desired.entry(assignment.name.clone()).or_default() += 1;
        }
        if self.awaits_word_on_program(service) {
            *desired.entry(None).or_default() += 1;
        }
        let wanted = |(node, desired): (Option<NodeName>, u32)| {
            let why = node.is_none().then(|| match self.is_between_holders(service) {
                true => "its lease has no holder, or the holder has not started it yet".to_owned(),
                false => self.obstacles(service, None),
            });
            WantedView { node, desired, why }
        };
        let (outcomes, failures) = (self.outcomes(service), self.failures_of(service));
        let revision = |rev: &Rev| revision_view(rev, &outcomes, failures.get(&rev.id).copied());
        ServiceView {
            name: service.name.clone(),
            current: revision(&service.current),
            history: service.history.iter().map(revision).collect(),
            wanted: desired.into_iter().map(wanted).collect(),
        }
    }

    pub(crate) fn name_of(&self, key: &NodeKey) -> Option<&NodeName> {
        self.nodes.members().get(key).map(|member| &member.name)
    }

    /// A member's name, or the start of the key of a node that is not a member.
    pub(crate) fn shown(&self, node: &NodeKey) -> String {
        self.name_of(node).or_else(|| self.former_name(node)).map_or_else(|| node.short(), ToString::to_string)
    }

    /// Whether a member is alive or only suspected.
    pub(crate) fn is_up(&self, node: &NodeKey) -> bool {
        matches!(self.nodes.status(node).0, NodeStatus::Alive | NodeStatus::Suspect)
    }

    fn instance_views(&self) -> Vec<InstanceView> {
        let wanting = self.assignments.keys();
        let names: BTreeSet<&ServiceName> = self.reports.reported_services().chain(wanting).collect();
        names.into_iter().flat_map(|name| self.instance_views_of(name)).collect()
    }

    fn instance_views_of(&self, name: &ServiceName) -> Vec<InstanceView> {
        let service = self.services.get(name);
        let mut assignments: BTreeMap<(u32, NodeKey), &Assignment> = BTreeMap::new();
        for assignment in self.assignments.get(name).into_iter().flatten() {
            assignments.extend(assignment.node.map(|node| ((assignment.index, node), assignment)));
        }
        let mut views = Vec::new();
        for (key, report) in self.reports.reports(name) {
            let Some(node) = self.name_of(key) else { continue };
            for instance in &report.instances {
                let mut view = self.blank_instance(name, instance.index, *key, node.clone());
                fill(&mut view, instance);
                view.superseded = service.is_some_and(|service| self.is_superseded(service, instance.index, key));
                view.ready &= !view.superseded;
                view.wanted = assignments.remove(&(instance.index, *key)).is_some();
                view.current = service.is_some_and(|service| service.current.launch_hash == instance.launch_hash);
                views.push(view);
            }
        }
        for ((index, key), assignment) in assignments {
            let Some(node) = self.name_of(&key) else { continue };
            let mut view = self.blank_instance(name, index, key, node.clone());
            view.wanted = true;
            view.current = true;
            view.revision = service.map_or(0, |service| service.current.revision.number);
            if let Some(withheld) = &assignment.withheld {
                view.state = InstanceState::Stopped;
                view.error = Some(withheld.to_string());
            }
            views.push(view);
        }
        views.sort_by(|a, b| (a.index, &a.node).cmp(&(b.index, &b.node)));
        views
    }

    fn blank_instance(&self, service: &ServiceName, index: u32, node_key: NodeKey, node: NodeName) -> InstanceView {
        InstanceView {
            service: service.clone(),
            index,
            node_key,
            node,
            node_status: self.nodes.status(&node_key).0,
            state: InstanceState::Pending,
            ready: false,
            revision: 0,
            current: false,
            wanted: false,
            run: None,
            pid: None,
            started_at: None,
            restarts: 0,
            exit: None,
            error: None,
            retry_at: None,
            pending: None,
            enforced: Enforced::default(),
            ports: Vec::new(),
            unhealthy: None,
            replaced: false,
            superseded: false,
        }
    }

    fn copies_view(&self, old: &CopiesView, changed: &BTreeSet<HashPart>) -> CopiesView {
        // A node that is down cannot take a replica, and a client should not wait for its repair.
        let counts = |key: &NodeKey, member: &Admission| {
            member.role.carries_work() && self.nodes.status(key).0 != NodeStatus::Down
        };
        let members = self.nodes.members().iter().filter(|(key, member)| counts(key, member)).count();
        let named = |(hash, keys): (&BlobHash, &BTreeSet<NodeKey>)| {
            let mut names: Vec<NodeName> = keys.iter().filter_map(|key| self.name_of(key).cloned()).collect();
            names.sort();
            (*hash, names)
        };
        let mut holders = old.holders.clone();
        holders
            .extend(changed.iter().map(|part| (*part, Arc::new(self.reports.holders_in(*part).map(named).collect()))));
        CopiesView { wanted: u32::try_from(members.min(COPIES)).unwrap_or(u32::MAX), holders }
    }
}

/// The release of the time zone data in 0.4.0, which does not report it.
const ZONES_UNTOLD: &str = "2025b";

/// The release of a member's time zone data, once the member has reported its facts.
fn zones_of(node: &NodeView) -> Option<&str> {
    node.zones.as_deref().or_else(|| node.version.as_ref().map(|_| ZONES_UNTOLD))
}

/// Members whose time zone data is older than that of other members or, for this node, of its host.
fn zones_told(nodes: &[Arc<NodeView>], host: Option<&str>) -> Vec<(NodeName, String)> {
    let newest = nodes.iter().filter_map(|node| zones_of(node)).max();
    let told = nodes.iter().filter_map(|node| {
        let own = zones_of(node)?;
        let host = host.filter(|host| node.is_me && *host > own);
        let text = match (newest.filter(|newest| *newest > own), host) {
            (Some(newest), _) => format!("computes slots with time zone data {own}, but other nodes use {newest}"),
            (None, Some(host)) => {
                format!("computes slots with time zone data {own}, but its host has {host}")
            }
            (None, None) => return None,
        };
        Some((node.name.clone(), text))
    });
    told.collect()
}

fn revision_view(rev: &Rev, outcomes: &Outcomes<'_>, failure: Option<&Failure>) -> RevisionView {
    RevisionView {
        number: rev.revision.number,
        id: rev.id.to_string(),
        spec: rev.spec.clone(),
        is_released: rev.is_released,
        images: rev.revision.images.clone(),
        stopped: rev.revision.stopped,
        author: rev.revision.author_name.clone(),
        by: rev.revision.by.clone(),
        files: rev.files.clone(),
        at: rev.revision.at,
        cause: rev.revision.cause.clone(),
        reason: rev.revision.reason.clone(),
        like: rev.revision.like,
        origin: rev.revision.origin,
        placed: rev.revision.places.iter().flat_map(|it| it.destinations()).map(|(index, _)| index).collect(),
        status: rev.status,
        launch_hash: rev.launch_hash,
        health: outcomes.health(rev),
        was_complete: outcomes.was_complete(rev),
        failure: failure.cloned(),
    }
}

fn fill(view: &mut InstanceView, report: &InstanceReport) {
    view.state = match report.state() {
        State::Fetching => InstanceState::Fetching,
        State::Starting => InstanceState::Starting,
        State::Running => InstanceState::Running,
        State::Stopping => InstanceState::Stopping,
        State::Backoff => InstanceState::Backoff,
        State::CrashLoop => InstanceState::CrashLoop,
        State::Finished => InstanceState::Finished,
    };
    view.ready = report.ready;
    view.revision = report.revision;
    view.run = report.run;
    view.pid = report.pid;
    view.started_at = report.started_at;
    view.restarts = report.restarts;
    view.exit = report.exit;
    view.error.clone_from(&report.error);
    view.retry_at = report.retry_at;
    view.pending.clone_from(&report.pending);
    view.enforced.clone_from(&report.enforced);
    view.ports.clone_from(&report.ports);
    view.unhealthy.clone_from(&report.unwell);
    view.replaced = report.ran_before.is_some() && !report.has_worked();
    if view.node_status == NodeStatus::Down && view.state != InstanceState::Finished {
        // A down node's report is stale, so its instances show as unreachable.
        view.state = InstanceState::Unreachable;
        view.ready = false;
    }
}
