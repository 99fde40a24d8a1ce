//! What runs on a member, and what only that member holds. Pure.

use std::collections::{BTreeMap, BTreeSet};

use narun_blobs_core::plan::replica_nodes;
use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, NodeName, VolumeId};
use narun_crdt::admission::Admission;
use narun_crdt::roster::State;
use narun_crdt::secret::SecretPin;
use narun_ledger_core::survey::Survey;
use narun_spec::RunMode;

use super::{Consequence, Fate, Kind};
use crate::ClusterState;
use crate::services::Service;
use crate::view::{VolumeState, VolumeView};

/// What happens to a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NodeOperation {
    Drain,
    Leave,
    Remove,
}

/// The members that cannot be relied on when a member departs.
pub(crate) struct Absentees<'a> {
    pub(crate) node: NodeKey,
    /// The members that go no later than `node`, including `node`. Their copies do not count.
    pub(crate) earlier: &'a BTreeSet<NodeKey>,
    /// The members that may go later. They get no copies, and their copies count only if nothing better is possible.
    pub(crate) announced: &'a BTreeSet<NodeKey>,
}

impl Absentees<'_> {
    fn stays(&self, node: &NodeKey) -> bool {
        !self.earlier.contains(node) && !self.announced.contains(node)
    }
}

impl ClusterState {
    pub(super) fn impact_on_node(&self, member: &Admission, how: NodeOperation, survey: &Survey) -> Vec<Consequence> {
        let node = member.key;
        let mut consequences = self.instances_on(&node, how);
        consequences.extend(self.schedules_only_on(&node));
        consequences.extend(self.work_bound_to(&member.name, survey));
        let (fate, what) = match how {
            NodeOperation::Drain => (Fate::Finishes, "keeps running there until it has finished"),
            NodeOperation::Leave => {
                (Fate::Finishes, "must finish, or be approved or cancelled, before the node leaves")
            }
            NodeOperation::Remove => (Fate::Stops, "is stopped, and recorded as lost unless it may be rerun"),
        };
        consequences.extend(survey.on_node.iter().map(|work| Consequence::of_work(fate, work, what)));
        let (earlier, announced) = ([node].into(), self.departing());
        let copies = self.last_copies(&Absentees { node, earlier: &earlier, announced: &announced }, survey);
        if how == NodeOperation::Drain {
            // A drained node keeps everything, but other nodes copy its blobs so that it can be turned off.
            consequences.extend(copies.into_iter().filter(|one| one.kind == Kind::Blob && one.fate == Fate::Moves));
            return consequences;
        }
        consequences.extend(copies);
        let volumes =
            self.reports.volumes_on(&node).iter().filter(|held| !self.node_settings.discarded(&node).contains(held));
        let volumes = volumes.filter(|held| !self.is_expendable(&node, &held.id));
        let views = self.volume_views();
        consequences.extend(volumes.map(|held| {
            let is_unused = |one: &VolumeView| matches!(one.state, VolumeState::Unused | VolumeState::Orphaned);
            let service = self.services.get(&held.id.instance.service);
            let what = match views.iter().any(|one| (one.node_key, &one.id) == (node, &held.id) && is_unused(one)) {
                true => "stays on that disk and is lost to the cluster; no instance uses it".to_owned(),
                false => self.loss_of_volume(service, &node, &held.id),
            };
            match service.and_then(|service| self.earlier_copy(service, &held.id.instance, &node)) {
                Some(copy) => self.of_volume(Fate::Lost, (&node, held), &format!("{what}; {copy}")),
                None => self.of_volume(Fate::Lost, (&node, held), &what),
            }
        }));
        let deleted = self.reports.deleted_volumes_on(&node).iter();
        consequences
            .extend(deleted.map(|held| self.of_volume(Fate::Lost, (&node, held), "cannot be undeleted any more")));
        consequences.extend(self.records_on(member));
        consequences.extend(self.routes_through(member));
        if self.runs.voters().contains(&node) {
            let text = format!("the ledger vote of `{}` is handed over or given up", member.name);
            consequences.push(Consequence::new(Fate::Moves, Kind::Vote, &member.name, text));
        }
        consequences
    }

    /// What becomes of a volume that is needed, and of its service, if its node departs.
    fn loss_of_volume(&self, service: Option<&Service>, node: &NodeKey, id: &VolumeId) -> String {
        let start = match service.and_then(|service| self.other_copy(service, id.instance.index, node)) {
            Some(other) => format!("its service starts with the copy on `{other}`, which may be older"),
            None => "its service starts elsewhere with an empty volume".to_owned(),
        };
        let has_snapshots = self.snapshots_of(id).next().is_some();
        match service {
            Some(service) if service.owns_shared_volumes() => "stays on that disk, and the parts that mount it stop \
                until `narun volume restore` or `narun up --empty-volumes`"
                .to_owned(),
            Some(service) if has_snapshots && service.current.spec.failover.is_some() => {
                "stays on that disk; `failover` starts its service from the newest snapshot".to_owned()
            }
            _ if has_snapshots => {
                let or_move = if self.is_up(node) { " or `narun volume move`" } else { "" };
                format!(
                    "stays on that disk, and {start}; it has snapshots, so run `narun volume restore`{or_move} first"
                )
            }
            Some(service) if self.awaits_removed_volumes(service) => {
                "stays on that disk and is lost to the cluster; its service stays stopped".to_owned()
            }
            _ => format!("stays on that disk and is lost to the cluster; {start}"),
        }
    }

    /// Whether a member other than `node` can run a service now.
    fn has_other_node(&self, service: &Service, node: &NodeKey) -> bool {
        self.eligible(service).any(|other| other != *node && self.is_up(&other))
    }

    fn instances_on(&self, node: &NodeKey, how: NodeOperation) -> Vec<Consequence> {
        let mut consequences = Vec::new();
        for service in self.reports.services_of(node).filter_map(|name| self.services.get(name)) {
            let (fate, what) = match (self.is_movable(service), self.has_other_node(service, node), how) {
                _ if service.current.spec.shares_volumes() => {
                    (Fate::Stops, "stops, and runs again where its shared volumes are moved or restored")
                }
                (true, true, _) => (Fate::Moves, "moves to another node"),
                (true, false, NodeOperation::Remove) => (Fate::Stops, "stops: no other node can run it"),
                (true, false, _) => (Fate::Moves, "must move, but no other node can run it"),
                (false, _, NodeOperation::Drain) => {
                    (Fate::Stops, "is bound to the node and stops until it is uncordoned")
                }
                (false, true, _) if service.is_spread() && service.current.spec.failover.is_none() => {
                    (Fate::Stops, "stops, and starts elsewhere without its data")
                }
                (false, ..) => (Fate::Stops, "is bound to the node and stops"),
            };
            let here = self.reports.report(&service.name, node).into_iter().flat_map(|report| &report.instances);
            // The last report of a lost node still lists the instances that were restored elsewhere.
            let has_left = |index: u32| {
                let mut assignments = self.assignments.get(&service.name).into_iter().flatten();
                service.current.spec.uses_volumes()
                    && !self.is_up(node)
                    && !assignments.any(|it| it.index == index && it.node.is_none_or(|at| at == *node))
            };
            for one in here.filter(|one| one.state() != State::Finished && !has_left(one.index)) {
                let instance = format!("{}-{}", service.name, one.index);
                consequences.push(Consequence::new(fate, Kind::Instance, &instance, format!("`{instance}` {what}")));
            }
        }
        consequences
    }

    /// The blobs, secrets and plans that no member that stays has. Each either [moves](Fate::Moves) or would be lost.
    pub(crate) fn last_copies(&self, departing: &Absentees<'_>, survey: &Survey) -> Vec<Consequence> {
        let heirs = self.heirs(departing);
        let shown = self.shown(&departing.node);
        let lost = |kind, subject: &dyn ToString, what: String| {
            let text = format!("only `{shown}` has {what}, which would be lost");
            Consequence { needs_force: true, ..Consequence::new(Fate::Lost, kind, subject.to_string(), text) }
        };
        let consequence = |fate, kind, subject: &dyn ToString, what: String| match fate {
            Fate::Lost => lost(kind, subject, what),
            _ => Consequence::new(fate, kind, subject.to_string(), format!("{what} is copied to other nodes")),
        };
        let mut consequences = Vec::new();
        let blobs = self.needs().into_keys().filter_map(|hash| {
            let own = self.copies.holds(&hash).then_some(self.me);
            let holders = self.reports.holders(&hash).copied().chain(own).collect();
            Some((hash, self.fate(&holders, departing, !heirs.is_empty())?))
        });
        let blobs: Vec<_> = blobs.filter(|_| !bug!(BlobsNotHandedOver)).collect();
        let references = if blobs.is_empty() { BTreeMap::new() } else { self.references() };
        for (hash, fate) in blobs {
            let Some((referred, why)) = references.get(&hash).and_then(|it| Some((it, it.references.first()?))) else {
                continue;
            };
            let name = referred.name(&hash);
            consequences.push(consequence(fate, Kind::Blob, &name, format!("the data of {why} (`{name}`)")));
        }
        consequences.extend(self.last_snapshots(&departing.node, |it| self.fate(it, departing, !heirs.is_empty())));
        for (name, secret) in self.secrets.all().iter().filter(|(name, _)| SecretPin::of_holder(name).is_none()) {
            let readers = secret.readers.iter().map(|reader| reader.node).collect();
            let has_heir = heirs.iter().any(|heir| secret.nodes.is_empty() || secret.nodes.contains(heir));
            let fate = self.fate(&readers, departing, has_heir);
            consequences.extend(fate.map(|fate| consequence(fate, Kind::Secret, name, format!("the secret `{name}`"))));
        }
        for plan in survey.plans.iter().filter(|_| !bug!(PlansNotResealed)) {
            let what = format!("the plan of run `{}` of `{}`", plan.run, plan.workflow);
            let fate = self.fate(&self.readers_of_plan(plan), departing, !heirs.is_empty());
            consequences.extend(fate.map(|fate| consequence(fate, Kind::Plan, &plan.run, what)));
        }
        consequences
    }

    /// How many copies of a member's blobs the members that stay have yet to fetch.
    pub(crate) fn missing_copies(&self, departing: &Absentees<'_>) -> usize {
        let nodes = self.blob_holders();
        let held = self.needs().into_keys().filter(|hash| self.reports.holders(hash).any(|it| *it == departing.node));
        let missing = held.map(|hash| {
            let lacks = |node: &&NodeKey| self.reports.holders(&hash).all(|holder| holder != *node);
            replica_nodes(&hash, &nodes)
                .iter()
                .filter(|node| departing.stays(node) && self.is_up(node))
                .filter(lacks)
                .count()
        });
        missing.sum()
    }

    /// What happens to the clients of a departing member with ingress, once for each service with routes.
    fn routes_through(&self, member: &Admission) -> Vec<Consequence> {
        let has_ingress =
            |node: &NodeKey| self.reports.facts(node).and_then(|it| it.proxy).is_some_and(|it| it.is_ingress());
        if !has_ingress(&member.key) {
            return Vec::new();
        }
        let (fate, what) = match self.nodes.members().keys().any(|node| *node != member.key && has_ingress(node)) {
            true => (Fate::Moves, "remove it from their DNS records or load balancer"),
            false => (Fate::Stops, "no other node has ingress"),
        };
        let services: BTreeSet<_> = self.traffic.declared().map(|(spec, _)| &spec.name).collect();
        let of = |name| {
            let text = format!("`{}` stops serving the routes of `{name}`: {what}", member.name);
            Consequence::new(fate, Kind::Service, name, text)
        };
        services.into_iter().map(of).collect()
    }

    fn schedules_only_on(&self, node: &NodeKey) -> impl Iterator<Item = Consequence> {
        let is_bound = move |service: &&Service| {
            matches!(service.current.spec.mode, RunMode::Cron(_))
                && !service.current.is_suspended()
                && self.leases.candidates(&service.name).eq([node])
        };
        self.services.iter().filter(is_bound).map(|Service { name, .. }| {
            let text = format!("the schedule `{name}` stops: no other node can run it");
            Consequence::new(Fate::Stops, Kind::Schedule, name, text)
        })
    }

    /// The workflows and waiting jobs that name only this member.
    fn work_bound_to(&self, name: &NodeName, survey: &Survey) -> Vec<Consequence> {
        let workflows = self.outlines().filter(|(_, outline)| outline.nodes.contains(name)).map(|(workflow, _)| {
            let text = format!("the workflow `{workflow}` has a step that can run only on `{name}`");
            Consequence::new(Fate::Stops, Kind::Workflow, workflow, text)
        });
        let is_bound = |body| self.rev_of_job(body).is_some_and(|rev| rev.spec.placement.only_node() == Some(name));
        let waiting = survey.unstarted.iter().filter(|(work, body)| !survey.on_node.contains(work) && is_bound(body));
        let what = format!("can run only on `{name}`, and keeps waiting for it");
        workflows.chain(waiting.map(|(work, _)| Consequence::of_work(Fate::Stops, work, &what))).collect()
    }

    /// The logs and audit entries that only a member has.
    fn records_on(&self, member: &Admission) -> Vec<Consequence> {
        let name = &member.name;
        let mut consequences = Vec::new();
        if member.role.carries_work() {
            let text = format!(
                "the output of services and jobs that ran on `{name}`, except for copies that other nodes keep for 7 \
                 days; save what you need with `narun logs --node {name}` and `narun job logs`"
            );
            consequences.push(Consequence::new(Fate::Lost, Kind::Logs, name, text));
        }
        if self.nodes.members().keys().all(|node| self.supports(node, Feature::AuditHistory)) {
            return consequences;
        }
        // A member of an earlier version keeps only the entries that it has heard of.
        let others = self.nodes.members().values().filter(|other| other.key != member.key);
        let is_cut =
            self.reports.audit_entries().values().any(|entries| entries.first().is_some_and(|it| it.number > 1));
        let has_own = !self.reports.audit_entries_on(&member.key).is_empty();
        if let Some(since) = others.map(|other| other.at).min().filter(|since| member.at < *since)
            && (is_cut || has_own || !self.former_members().is_empty())
        {
            let text = format!(
                "audit entries from before {since} that only `{name}` has; run `narun audit` there to save them"
            );
            consequences.push(Consequence::new(Fate::Lost, Kind::Audit, name, text));
        }
        consequences
    }

    /// The members that can take something over.
    fn heirs(&self, departing: &Absentees<'_>) -> Vec<NodeKey> {
        let members = self.nodes.members().values().filter(|member| member.role.carries_work());
        members.map(|member| member.key).filter(|node| departing.stays(node) && self.is_up(node)).collect()
    }

    /// What a departure does to something that these nodes hold. `None` if the departure does not endanger it.
    fn fate(&self, holders: &BTreeSet<NodeKey>, departing: &Absentees<'_>, has_heir: bool) -> Option<Fate> {
        let members = || holders.iter().filter(|node| self.nodes.is_member(node));
        if !holders.contains(&departing.node) || members().any(|node| departing.stays(node) && self.is_up(node)) {
            None
        } else if has_heir && members().any(|node| self.is_up(node)) {
            Some(Fate::Moves)
        } else {
            members().all(|node| departing.earlier.contains(node)).then_some(Fate::Lost)
        }
    }
}
