//! Derives the desired state from everything that is known. Pure and level-triggered: a second settle does nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;

use narun_blobs_core::event::BlobEvent;
use narun_core::ids::{BlobHash, NodeKey, ServiceName};
use narun_core::image::Image;
use narun_core::layout::Layout;
use narun_core::plan::ProcessEvent;
use narun_core::proxy::proxy_instance;
use narun_crdt::catalog::DocKey;
use narun_crdt::roster::{Facts, HashPart, Report, Subject};
use narun_crdt::shared_file::{Content, Pinned};
use narun_spec::schedule::Zone;
use narun_spec::{Placement, RunMode};

use crate::blobs::demand::Use;
use crate::cluster::Availability;
use crate::cluster::shutdown_drain::ShutdownDrain;
use crate::components::Components;
use crate::editor::Editor;
use crate::effect::{Effect, Response};
use crate::instances::drain::{DrainRules, NodeDrain};
use crate::instances::launch::{LocalResources, Program};
use crate::instances::{Concerns, SettleContext};
use crate::out::Out;
use crate::services::eligibility::Fit;
use crate::services::placement::{Assignment, Drain};
use crate::services::{Rev, Service, failures};
use crate::traffic::files::release_of;
use crate::{ClusterState, Dirty, Engine, components};

/// How many times one service may be settled in one turn. Every round after the first is caused by a change of this
/// node's own report. A handful suffices; more means that the rules contradict each other.
const ROUNDS_MAX: usize = 16;

/// How long a starting node waits to reach a member before it starts any program. A node that was removed in the
/// meantime, or is a copy, learns that from the member. Reachable members respond within milliseconds.
pub(crate) const HEARS_FIRST: Duration = Duration::from_secs(2);

/// How often a service checks whether the runs of the schedule that it replaces have exited.
const RUNS_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Engine {
    pub(crate) fn settle(&mut self, out: &mut Out) {
        // This must precede the launches of a turn.
        if self.dirty.tickets || self.dirty.files {
            let grants = self.cluster.all_grants();
            self.cluster.config.token_users.update(grants, out);
            self.cluster.note_teams_of_targets();
        }
        self.settle_network(out);
        self.look_at_store();
        self.components.proxies.look_at_proxy(&self.cluster, out);
        self.components.unsynced.look_at_disk(&self.cluster, out);
        self.apply_mutations(out);
        self.settle_cluster(out);
        self.settle_time();
        self.components.singletons.look_at_singletons(&self.cluster, out);
        self.settle_cleanups(out);
        self.settle_services(out);
        if self.settle_apps(out) {
            self.settle_services(out);
            // What this changes in turn is left to the next turn.
            self.settle_apps(out);
            self.settle_services(out);
        }
        self.settle_runs(out);
        self.dirty.traffic |= self.cluster.runs.take_caller_change();
        if self.cluster.runs.update_health(self.cluster.now.mono, self.cluster.caught_up) {
            self.dirty.cluster = true;
            self.settle_cluster(out);
        }
        if self.cluster.certificates.update_hosts(&self.cluster.traffic, &mut self.dirty) {
            self.components.certificates.mark_dirty();
        }
        if self.dirty.traffic {
            self.components.certificates.proxy_answers(self.components.proxies.challenges());
        }
        for index in 0..Components::COUNT - 1 {
            self.settle_component(index, out);
        }
        out.act_all(self.cluster.programs.look(self.cluster.now.mono).map(Effect::LookFor));
        let changes = self.cluster.volume_changes(&self.components.transfers, &self.components.unsynced);
        self.cluster.volumes.settle(self.cluster.now.mono, changes, out);
        self.settle_node_drain(out);
        if self.dirty.traffic {
            self.cluster.note_teams_of_targets();
        }
        self.settle_traffic(out);
        // This node's own paths have changed.
        if self.dirty.traffic {
            self.settle_services(out);
            self.settle_traffic(out);
        }
        self.tell_ledger(out);
        self.settle_housekeeping(out);
        self.tell_overtaken(out);
        for (to, id) in self.acks.ask_again(self.cluster.now.mono, self.cluster.nodes.connected()) {
            if let Some(message) = self.dissemination.ask_to_acknowledge(&id) {
                out.send(to, &message);
            }
        }
        for (request, refusal) in self.acks.tick(self.cluster.now.mono) {
            out.reply(request, Err(refusal));
        }
        self.update_view();
        self.settle_component(Components::COUNT - 1, out);
        self.update_view();
        self.settle_connections(out);
    }

    /// Settles a component, and then whatever it has changed, until it changes nothing.
    fn settle_component(&mut self, index: usize, out: &mut Out) {
        self.settle_changes(out);
        for _ in 0..components::ROUNDS_MAX {
            std::mem::swap(&mut self.dirty, &mut out.dirty);
            self.components.all_mut()[index].settle(&self.cluster, out);
            std::mem::swap(&mut self.dirty, &mut out.dirty);
            if !out.has_mutations() && !self.dirty.has_services() {
                return;
            }
            self.settle_changes(out);
        }
    }

    /// Applies the mutations, and settles the members and services that are dirty.
    fn settle_changes(&mut self, out: &mut Out) {
        self.apply_mutations(out);
        // A removed node reports nothing and starts nothing.
        if self.cluster.is_over() {
            return;
        }
        if self.dirty.cluster {
            self.settle_cluster(out);
        }
        if self.dirty.has_services() {
            self.settle_services(out);
        }
    }

    /// Acts on the apps that have changed, and renews their views. Returns true if it has changed a document.
    fn settle_apps(&mut self, out: &mut Out) -> bool {
        let mut names = self.cluster.apps.take_dirty();
        names.extend(self.components.rollouts.due(self.cluster.now.mono));
        let mut has_written = false;
        for name in names {
            has_written |= Editor::new(self).repair_parts(&name, out);
            if let Some(end) = self.components.rollouts.follow(&self.cluster, &name) {
                has_written |= Editor::new(self).end_rollout(&name, end, out);
            }
            has_written |= Editor::new(self).promote_values(&name, out);
            let view = self.cluster.view_of_app(&name);
            self.dirty.problems |= self.cluster.apps.set_view(name, view);
        }
        has_written
    }

    fn settle_traffic(&mut self, out: &mut Out) {
        let has_changed = self.components.proxies.set_awaits_keys(self.components.certificates.awaits_keys());
        let is_dirty = std::mem::take(&mut self.dirty.traffic) || has_changed;
        if let Some(listens) = self.components.proxies.settle_proxy(&self.cluster, is_dirty, out) {
            self.cluster.instances.listens(&proxy_instance().service, listens);
        }
        self.components.proxies.send_keys(&self.components.certificates, out);
        self.cluster.instances.tell_listening(out);
        self.cluster.proxy = self.components.proxies.health();
        self.apply_mutations(out);
    }

    /// Settles everything, regardless of the dirty flags, right after a normal settle. It should find nothing to do. If
    /// it does, a dirty flag is missing somewhere: the miss is counted, reported and corrected.
    pub(crate) fn settle_everything(&mut self, out: &mut Out) {
        let mut found = Out::new(self.rng.random());
        // What the normal settle has left to the next turn is not a miss.
        let Dirty { cluster, traffic, secrets, secret_readers, .. } = &self.dirty;
        let is_pending = self.dirty.has_services() || *cluster || *traffic || *secrets || !secret_readers.is_empty();
        for component in self.components.all_mut() {
            component.recompute(&self.cluster, &mut found);
        }
        self.apply_mutations(&mut found);
        (self.dirty.cluster, self.dirty.copies, self.dirty.view) = (true, true, true);
        self.dirty.services.extend(self.cluster.all_service_names());
        self.settle_cluster(&mut found);
        self.settle_services(&mut found);
        self.settle_traffic(&mut found);

        let shows_other = self.update_view();
        if !is_pending && (shows_other || !found.is_empty()) {
            self.overlooked += 1;
            self.dirty.problems = true;
            self.update_view();
        }
        out.append(found);
    }

    fn settle_cluster(&mut self, out: &mut Out) {
        for signed in self.take_early() {
            self.take_record(self.cluster.me, &signed, out);
        }
        let due = self.cluster.nodes.take_due(self.cluster.now.mono);
        // SWIM does not signal every suspicion, so check once a minute anyway.
        let looks = due || self.dirty.cluster || self.housekeeping.is_due(self.cluster.now.mono);
        let changed = (self.membership.take_changed() || looks)
            && self.cluster.nodes.observe(self.cluster.now, self.membership.believed());
        if looks && self.cluster.nodes.is_member(&self.cluster.me) {
            self.publish(Subject::facts(), Some(&self.facts()), out);
        }
        if changed || due || self.dirty.cluster {
            let availabilities = self.cluster.nodes.availabilities(self.cluster.now.mono);
            let availabilities: Vec<_> = availabilities.map(|(key, available, boot)| (*key, available, boot)).collect();
            self.dirty.cluster |= availabilities != self.availabilities;
            self.availabilities = availabilities;
            // A suspicion is visible in the view but does not affect placement.
            self.dirty.nodes = true;
            self.dirty.instances = true;
            self.dirty.traffic = true;
            self.dirty.holders.extend(HashPart::all());
            self.components.links.mark_dirty();
        }

        if std::mem::take(&mut self.dirty.cluster) {
            self.settle_member_leases();

            self.dirty.copies = true;
            self.dirty.secrets = true;
            self.dirty.view = true;
            self.dirty.services.extend(self.cluster.services.iter().map(|service| service.name.clone()));
            self.settle_peers(out);
        }
    }

    /// The facts that this node reports about itself.
    pub(crate) fn facts(&self) -> Facts {
        Facts {
            addresses: self.cluster.config.addresses.clone(),
            platform: self.cluster.config.platform.clone(),
            version: self.components.upgrades.reported_version(&self.cluster.version),
            labels: self.cluster.node_settings.over(&self.cluster.me, &self.cluster.config.labels),
            started_at: self.cluster.started_at,
            capacity: Some(self.cluster.config.capacity.clone()),
            zones: Some(Zone::database_release().to_owned()),
            departing: self.cluster.departures.announced(),
            clock_ahead_ms: self.cluster.runs.clock_ahead(),
            host_problems: self
                .cluster
                .host
                .host_problems
                .iter()
                .cloned()
                .chain(self.store_problem())
                .chain(self.cluster.keeper_problems())
                .chain(self.components.proxies.problem())
                .chain(self.components.triggers.problem())
                .chain(self.cluster.runs.health.problems())
                .chain(self.components.unsynced.problem().filter(|_| self.cluster.host.unwritable.is_none()))
                .collect(),
            programs: self.cluster.programs.told().clone(),
            recipient: Some(self.cluster.config.recipient.clone()),
            stopping: self.cluster.is_stopping(&self.cluster.me),
            http: self.cluster.config.http.map(|address| address.port()),
            http_ip: self.cluster.config.http.map(|address| address.ip()).filter(|ip| !ip.is_unspecified()),
            is_disk_full: self.cluster.host.is_disk_full,
            proxy: Some(self.cluster.proxy_facts()),
            is_keeper_silent: self.cluster.runs.health.is_keeper_silent,
            leftover_runs: self.cluster.runs.health.leftovers.clone(),
            decided_ahead: self.cluster.runs.decided_ahead(),
            is_voter: self.cluster.is_voter(),
        }
    }

    /// Marks the services whose deadline has passed.
    fn settle_time(&mut self) {
        let now = self.cluster.now.mono;
        if !self.cluster.caught_up && !self.cluster.nodes.may_hear_more(now) {
            self.catch_up();
        }
        if self.awaits_catalog.is_some_and(|until| now >= until) {
            self.end_wait_for_catalog();
        }
        if self.hears_first.is_some_and(|until| now >= until || self.cluster.nodes.is_heard()) {
            self.hears_first = None;
            self.dirty.services.extend(self.cluster.services.iter().map(|service| service.name.clone()));
        }
        // Remove them even if they cannot be settled now, so that a past deadline is not waited for again.
        let due = self.deadlines.extract_if(.., |_, due| *due <= now).map(|(name, _)| name);
        self.dirty.services.extend(due);
        self.dirty.services.extend(self.cluster.pre_deploys.take_due(now));
        self.dirty.services.extend(self.cluster.placer.take_due(now));
        self.dirty.services.extend(self.components.failures.due(now));
        if self.cluster.copies.take_due(now) {
            self.dirty.mark_blobs([]);
        }
    }

    pub(crate) fn settle_services(&mut self, out: &mut Out) {
        self.apply_mutations(out);
        let ClusterState { names, services, config, .. } = &mut self.cluster;
        self.dirty.traffic |= names.settle(services, config.proxy.names_port, out);
        let mut rounds: BTreeMap<ServiceName, usize> = BTreeMap::new();
        self.settle_drains();
        while !self.dirty.services.is_empty() || self.dirty.has_blobs() {
            let mut dirty = std::mem::take(&mut self.dirty.services);
            dirty.extend(dirty.iter().flat_map(|name| self.cluster.volume_dependents(name)).collect::<Vec<_>>());
            for name in &dirty {
                let round = rounds.entry(name.clone()).or_default();
                *round += 1;
                assert!(*round <= ROUNDS_MAX, "settling `{name}` does not end");
                self.cluster.remember_healthy_start(name);
                self.settle_leases(name);
                self.settle_assignments(name);
            }
            dirty.extend(self.settle_floating());
            self.dirty.traffic |= !dirty.is_empty();
            for name in &dirty {
                self.components.failures.settle_failure(&self.cluster, name, out);
                self.settle_demand(name);
                // Other nodes may now have to run the service and read its secrets.
                let secrets =
                    self.cluster.services.get(name).into_iter().flat_map(|service| service.current.spec.secrets());
                self.dirty.secret_readers.extend(secrets.cloned());
            }
            self.apply_mutations(out);
            // Other parts whose hold has changed are settled in the next round, and so are those that it lets rename.
            let held = self.cluster.apps.set_holds(self.cluster.app_holds(&dirty));
            let renames = |name: &ServiceName| {
                self.cluster.services.get(name).is_some_and(|it| !self.cluster.unrenamed(it).is_empty())
            };
            self.dirty.services.extend(held.into_iter().filter(|name| !dirty.contains(name) || renames(name)));
            if self.dirty.has_blobs() {
                self.settle_copies(out);
            }
            if self.cluster.instances.is_known() {
                for name in &dirty {
                    self.settle_instances(name, out);
                }
            }
            self.apply_mutations(out);
            self.settle_drains();
        }
        if let Some(request) = self.cluster.completed_shutdown_drain() {
            self.cluster.shutdown_drain = ShutdownDrain::Done;
            out.reply(request, Ok(Response::NodeSet { changed: true }));
        }
    }

    /// Marks all services if the progress of a drain has changed, because instances that are bound to a node follow it.
    fn settle_drains(&mut self) {
        let drains = self.cluster.current_drains();
        if drains != self.cluster.drains {
            self.cluster.drains = drains;
            self.dirty.services.extend(self.cluster.services.iter().map(|service| service.name.clone()));
            self.dirty.view = true;
        }
    }

    /// Updates which blobs a service's retained revisions refer to, and which of them run on this node.
    fn settle_demand(&mut self, name: &ServiceName) {
        let is_mine = |service: &Service| {
            let assignments = self.cluster.assignments.get(&service.name).into_iter().flatten();
            assignments.into_iter().any(|assignment| assignment.is_of(&self.cluster.me))
                // A node that has not heard from the others ranks itself first for every lease.
                || (self.cluster.leases.is_ready(&service.name, &self.cluster.me)
                    && !self.cluster.nodes.has_unheard(self.cluster.now.mono))
                || self.cluster.is_arriving(&self.cluster.owner_for(service).unwrap_or(service).name)
        };
        let uses = |service: &Service| -> Vec<Use> {
            let is_mine = is_mine(service);
            // A local instance is restarted from its own revision until the current one can replace it.
            let kept: Vec<_> = self.cluster.revisions_here(service).map(|rev| rev.id).collect();
            let runs = |rev: &Rev| is_mine && (rev.id == service.current.id || kept.contains(&rev.id));
            let of_rev = |rev: &Rev| {
                let (author, is_run) = (rev.revision.author, runs(rev));
                let image = |image: &Image| {
                    let to_run = is_run && image.platform.runs_on(&self.cluster.config.platform);
                    Use::of_image(image, author, to_run)
                };
                let file = |file: &Pinned| {
                    let Content { hash, size, .. } = file.content;
                    Use { hash, size, author, to_run: is_run, parts: Vec::new() }
                };
                rev.revision.images.iter().flat_map(image).chain(rev.files.iter().map(file)).collect::<Vec<_>>()
            };
            let served = self.cluster.revisions_with_files(service).into_iter().filter_map(|(rev, _)| {
                Some(Use::of_image(release_of(&rev.revision.images)?, rev.revision.author, true))
            });
            service
                .history
                .iter()
                .filter(|rev| !rev.is_released || runs(rev))
                .flat_map(of_rev)
                .chain(served.flatten())
                .collect()
        };
        let uses = self.cluster.services.get(name).map_or_else(|| self.cluster.uses_of_deleted(name), uses);
        let changed = self.cluster.demand.set(name, uses);
        if !changed.is_empty() {
            self.dirty.mark_blobs(changed);
        }
    }

    fn settle_instances(&mut self, name: &ServiceName, out: &mut Out) {
        self.deadlines.remove(name);
        if self.cluster.services.unreadable().contains(name) {
            return;
        }
        self.cluster.runs.stop_pre_deploys(self.cluster.now.mono, name, self.cluster.services.get(name), out);
        let wants = self.cluster.services.get(name).is_some_and(Service::wants_instances);
        // A member in reach knows within moments whether the service was deleted or changed in the meantime.
        let may_be_stale = self.hears_first.is_some() || (!self.cluster.caught_up && self.cluster.nodes.is_heard());
        // A schedule that has become a service shares its directories with the runs in progress.
        let was_schedule = |service: &Service| service.history.iter().any(|rev| rev.spec.mode != RunMode::Service);
        let has_runs = wants
            && self.cluster.services.get(name).is_some_and(was_schedule)
            && self.cluster.runs.stop_programs(self.cluster.now.mono, name, out);
        self.deadlines.extend(has_runs.then(|| (name.clone(), self.cluster.now.mono + RUNS_POLL_INTERVAL)));
        let waits = (may_be_stale && wants)
            || has_runs
            || (!self.cluster.caught_up && self.cluster.may_be_elsewhere(name))
            || self.components.unsynced.waits_for_sync(&self.cluster, name)
            || self.components.leftovers.is_removing(name)
            || self.components.snapshots.is_paused_for_snapshot(&self.cluster, name)
            || self.cluster.awaits_first_scan(name)
            || self.cluster.are_volumes_changing(name);
        if !waits && !self.cluster.is_ending && self.cluster.node_drain == NodeDrain::No {
            self.cluster.pre_deploys.settle(self.cluster.now, name, self.cluster.wanted_pre_deploy(name), out);
            self.settle_processes(name, out);
            if let Some((late, earlier)) = self.cluster.failed_update(name)
                && self.components.failures.is_failure_reported(&self.cluster, name, &late, out)
            {
                Editor::new(self).undo_failed_update(&late, &earlier, out);
            }
        }
        let has_sockets = |service: &Service| service.wants_instances() && !service.current.spec.sockets.is_empty();
        let listens =
            self.cluster.services.get(name).is_some_and(has_sockets) && (waits || self.cluster.instances.has(name));
        self.cluster.instances.listens(name, listens);
        let report: Option<Report> = self.cluster.instances.report(name, self.cluster.failed_update(name).is_some());
        if report.is_none() && waits {
            // Keep the report from the previous boot: it is this node's claim to get these instances back.
            return;
        }
        self.publish(Subject::service(name), report.as_ref(), out);
    }

    fn settle_processes(&mut self, name: &ServiceName, out: &mut Out) {
        let now = self.cluster.now.mono;
        let empty = Vec::new();
        let (cluster, secrets, pre_deploys) = (&self.cluster.nodes, &self.cluster.secrets, &self.cluster.pre_deploys);
        let resources = LocalResources { copies: &self.cluster.copies, programs: &self.cluster.programs, secrets };
        let (apps, service) = (&self.cluster.apps, self.cluster.services.get(name));
        let (renames, services, data_dir) =
            (&self.cluster.renames, &self.cluster.services, &self.cluster.config.data_dir);
        let held = |rev: &Rev| apps.hold_of(service, rev).or_else(|| pre_deploys.trouble(rev));
        let volumes = self.cluster.reports.volumes_on(&self.cluster.me);
        let unrenamed = service.map(|it| self.cluster.unrenamed_here(it)).unwrap_or_default();
        let lingering = &self.cluster.lingering(name) | &self.cluster.last_ready(name);
        let starts_first = service.is_some_and(|service| self.cluster.starts_first_here(service));
        let working_ports = service.map(|service| self.cluster.working_ports(service)).unwrap_or_default();
        let around = SettleContext {
            now: self.cluster.now,
            me: self.cluster.me,
            config: &self.cluster.config,
            known: &self.cluster.reports,
            assignments: self.cluster.assignments.get(name).unwrap_or(&empty),
            is_gone: &|node| cluster.availability(now, node) == Availability::Gone,
            lingering: &lingering,
            unrenamed: &unrenamed,
            working_ports: &working_ports,
            starts_first,
            lease: self.cluster.lease_of(name),
            drain: DrainRules {
                within: self.cluster.drain_time(name),
                lease: self.cluster.lease_drain_time(name),
                proxies: &self.components.proxies,
            },
            is_executable: &|rev: &Rev, program: &Program<'_>| program.is_here(rev, resources) && held(rev).is_none(),
            trouble: &|rev: &Rev, program: &Program<'_>| {
                program.trouble(rev, resources).or_else(|| held(rev).map(ToString::to_string))
            },
            has_failed: pre_deploys.has_failed(name),
            secrets: &|rev: &Rev| secrets.given(rev),
            follow_renames: &|plan| renames.follow(services, volumes, &Layout::new(data_dir), plan),
        };
        self.cluster.instances.settle(name, self.cluster.services.get(name), &around, &mut self.rng, out);
        self.shorten_blocking_drains(name);
        if let Some(deadline) = self.cluster.instances.next_deadline(name) {
            self.deadlines.insert(name.clone(), deadline.max(now + Duration::from_millis(1)));
        }
    }

    pub(crate) fn apply_process(&mut self, event: ProcessEvent, out: &mut Out) {
        let Some(event) = self.components.proxies.apply_proxy_process(&self.cluster, event, out) else { return };
        let Some(event) = self.components.snapshots.apply_snapshot_process(&self.cluster, event, out) else { return };
        let ending = failures::ending(&event);
        if let Some((run, Some(error))) = &ending
            && let Some(command) = self.cluster.pre_deploy_process(run).filter(|_| !self.cluster.is_ending)
        {
            self.components.failures.note_failure(&self.cluster, command, None, error.clone(), out);
        }
        let Some(event) = self.apply_attempt(event, out) else { return };
        let Some(event) = self.components.dry_runs.apply_dry_run(&self.cluster, event, out) else { return };
        let is_failed_launch = matches!(event, ProcessEvent::LaunchFailed { .. });
        let is_launched = matches!(event, ProcessEvent::Launched { .. });
        let drain_times = self.drain_times(&event);
        let (known, me) = (&self.cluster.reports, self.cluster.me);
        let before = |name: &ServiceName| known.report(name, &me).cloned();
        match self.cluster.instances.apply(self.cluster.now, event, before, &drain_times, out) {
            Concerns::All => {
                self.cluster.volumes.found_runs();
                self.dirty.services.extend(self.cluster.all_service_names());
            }
            Concerns::One(name) => {
                if (is_launched || is_failed_launch)
                    && self.cluster.services.get(&name).is_some_and(|service| service.current.spec.uses_volumes())
                {
                    self.cluster.volumes.look();
                }
                if let Some(service) = self.cluster.services.get(&name).filter(|_| is_failed_launch) {
                    let executables = service.current.revision.images.iter().flat_map(Image::executables);
                    executables.for_each(|(blob, _)| self.cluster.copies.doubt(&blob.hash));
                    service.current.files.iter().for_each(|file| self.cluster.copies.doubt(&file.content.hash));
                    self.dirty.copies = true;
                }
                if let Some((instance, error)) = ending.and_then(|(run, _)| self.cluster.instances.failed(run)) {
                    let index = Some(instance.log.index);
                    self.components.failures.note_failure(&self.cluster, instance, index, error, out);
                }
                self.dirty.services.insert(name);
            }
            Concerns::Later(name, due) => {
                let known = self.deadlines.entry(name).or_insert(due);
                *known = due.min(*known);
            }
            Concerns::Nobody => {}
        }
    }

    pub(crate) fn apply_blob(&mut self, event: BlobEvent) {
        let event = match event {
            BlobEvent::BuildStored(attempt, stored) => {
                for blob in stored.iter().flatten() {
                    self.apply_blob(BlobEvent::Uploaded(blob.hash, blob.size));
                }
                return self.cluster.runs.build_stored(attempt, stored);
            }
            BlobEvent::FetchFailed(hash, error) => {
                // The store knows nodes only by their keys.
                let named = |text: String, (key, member): (&NodeKey, &narun_crdt::admission::Admission)| {
                    text.replace(&format!("node {}", key.short()), &format!("node `{}`", member.name))
                };
                BlobEvent::FetchFailed(hash, self.cluster.nodes.members().iter().fold(error, named))
            }
            event => event,
        };
        let hash = match &event {
            BlobEvent::UploadBegun(..) => return,
            BlobEvent::Holding(_) | BlobEvent::ArchiveStored(..) | BlobEvent::BuildStored(..) => None,
            BlobEvent::Stored(hash, _)
            | BlobEvent::Uploaded(hash, _)
            | BlobEvent::Lost(hash)
            | BlobEvent::FetchFailed(hash, _)
            | BlobEvent::Executable(hash)
            | BlobEvent::Unpacked(hash)
            | BlobEvent::ExecutableFailed(hash, _) => Some(*hash),
        };
        let is_listing = matches!(event, BlobEvent::Holding(_));
        self.cluster.copies.apply(self.cluster.now.mono, event, &mut self.rng);
        self.dirty.copies |= is_listing;
        self.dirty.mark_blobs(hash);
        match hash {
            Some(hash) => self.mark_services_needing(&hash),
            None => self.dirty.services.extend(self.cluster.services.iter().map(|service| service.name.clone())),
        }
    }

    pub(crate) fn mark_services_needing(&mut self, hash: &BlobHash) {
        let concerned = self.cluster.services.iter().filter(|service| self.cluster.is_needed_by(service, hash));
        let concerned: Vec<ServiceName> = concerned.map(|service| service.name.clone()).collect();
        self.dirty.services.extend(concerned);
    }
}

impl ClusterState {
    /// Every service, including deleted ones that still have instances or reports.
    pub(crate) fn all_service_names(&self) -> impl Iterator<Item = ServiceName> {
        let names = self.services.iter().map(|service| &service.name);
        names.chain(self.reports.reported_services()).chain(self.instances.services()).cloned()
    }

    /// The indices that belong on other nodes but keep running here until they are ready there. This applies when this
    /// node is drained or no longer eligible, and to the indices that the revision moves: the instances are healthy,
    /// and the service should not lose them.
    pub(crate) fn lingering(&self, name: &ServiceName) -> BTreeSet<u32> {
        // A singleton must never run twice.
        let is_movable = |service: &&Service| self.is_movable(service) && !service.current.spec.singleton;
        let Some(service) = self.services.get(name).filter(is_movable) else { return BTreeSet::new() };
        let all_leave = self.drain_of(&self.me) != Drain::No || matches!(self.fit(service, &self.me), Fit::Unfit(_));
        let leaving = self.leaving(service);
        let hash = service.current.launch_hash;
        let is_there = |node: &NodeKey, index| {
            let boot_of = |key: &NodeKey| self.nodes.boot(key);
            let stands = self.nodes.availability(self.now.mono, node) == Availability::Good;
            stands && self.reports.is_ready(name, node, index, hash, boot_of) && self.paths_follow_to(name, node)
        };
        let elsewhere = |assignment: &&Assignment| {
            let Assignment { index, node, .. } = assignment;
            let is_needed =
                || node.map_or(self.placer.is_waiting(name), |node| node != self.me && !is_there(&node, *index));
            (all_leave || leaving.get(index) == Some(&self.me)) && is_needed()
        };
        self.assignments.get(name).into_iter().flatten().filter(elsewhere).map(|assignment| assignment.index).collect()
    }

    /// Whether other nodes may have taken over a service's instances while this node was down. A stopped or deleted
    /// service runs nowhere.
    fn may_be_elsewhere(&self, name: &ServiceName) -> bool {
        if let Some(service) = self.services.get(name) {
            return service.wants_instances() && matches!(service.current.spec.placement, Placement::Cluster { .. });
        }
        let document = self.catalog.get(&DocKey::service(name));
        document.is_none_or(|document| document.content().deleted_at.is_none())
    }
}
