//! What a new program affects through the references and claims of its specification. Pure.
//!
//! What its service already has does not count, because the deployer of that revision has accepted it.

use std::collections::BTreeSet;
use std::sync::Arc;

use narun_core::ids::{SecretName, ServiceName, TargetName};
use narun_crdt::access::{Grant, Named, matches};
use narun_crdt::doc_kind::DocKind;
use narun_spec::references::{FixedPort, Reference};
use narun_spec::traffic::Route;
use narun_spec::{Placement, QUEUE_DEFAULT, RunMode, ServiceSpec};

use super::List;
use crate::ClusterState;
use crate::access::{Affected, Object};
use crate::input::{NewFile, Request};
use crate::services::Rev;

impl ClusterState {
    /// The revisions of each deleted service that can be restored, oldest first.
    fn all_restorable(&self) -> impl Iterator<Item = Vec<Rev>> {
        let deleted = self.catalog.iter().filter(|(_, entry)| entry.content().deleted_at.is_some());
        let revisions = |kind| if let DocKind::Service(name) = kind { Some(self.restorable(&name)) } else { None };
        deleted.filter_map(move |(key, _)| revisions(key.kind()))
    }

    /// The hosts without a route that a request claims, and that no service in a scope is known to have had.
    pub(crate) fn hosts_changing_hands(&self, grant: &Grant, request: &Request) -> BTreeSet<String> {
        let specs: Vec<&ServiceSpec> = match request {
            Request::Deploy(deploy) if !deploy.dry_run => vec![&deploy.spec],
            Request::Up(up) if !up.dry_run => up.parts.iter().map(|part| &part.spec).collect(),
            _ => Vec::new(),
        };
        let hosts = specs.into_iter().flat_map(|spec| &spec.traffic.routes).map(|route| route.host.as_str());
        let mut hosts: BTreeSet<&str> = hosts.filter(|it| self.traffic.host_services(it).next().is_none()).collect();
        if !hosts.is_empty() {
            let earlier = self.services.iter().flat_map(|service| &service.history).map(|rev| rev.spec.clone());
            for spec in earlier.chain(self.all_restorable().flatten().map(|rev| rev.spec)) {
                if grant.covers(Named::Service, spec.name.as_str()) {
                    hosts.retain(|host| spec.traffic.routes.iter().all(|route| route.host != *host));
                }
            }
        }
        hosts.into_iter().map(str::to_owned).collect()
    }
}

impl List<'_> {
    /// `own` are the files that come with the program.
    pub(super) fn references(&mut self, spec: &ServiceSpec, own: &[NewFile]) {
        let (cluster, name) = (self.cluster, &spec.name);
        let current = cluster.services.get(name).filter(|_| !matches!(spec.mode, RunMode::Job(_)));
        let current = current.map(|service| &*service.current.spec);
        let before = current.map(ServiceSpec::references).unwrap_or_default();
        for reference in spec.references() {
            match reference {
                Reference::Secret(secret) => self.read_secret(secret, name),
                // With `onChange`, a program gets the shared file of the same name instead of its own.
                Reference::File(file) if !spec.on_change.is_followed() && own.iter().any(|it| it.name == *file) => {}
                Reference::File(file) => {
                    self.read(Object::new("shared file", file), cluster.files.get(file).map(|it| &it.services), name);
                }
                Reference::Queue(QUEUE_DEFAULT) => {}
                Reference::Queue(queue) => self.name("queue", queue),
                Reference::Route(route) | Reference::Certificate(route, _) if cluster.traffic.serves(name, route) => {}
                Reference::Route(route) => self.route(route, current),
                Reference::FixedPort(port) => self.fixed_port(port, spec, current),
                Reference::Certificate(_, secret) => self.read_secret(secret, name),
                Reference::Passwords(_) | Reference::Connect(_) | Reference::Alias(_) | Reference::BackupTarget(_)
                    if before.contains(&reference) => {}
                Reference::Passwords(secret) => self.read_secret(secret, name),
                Reference::Connect(entry) => {
                    self.document(DocKind::Service(entry.service.clone()));
                    self.service(&entry.service, None);
                }
                Reference::Alias(alias) => self.name_in_app(name, alias),
                Reference::BackupTarget(target) => self.backup_target(target, name),
            }
        }
    }

    fn read_secret(&mut self, secret: &SecretName, reader: &ServiceName) {
        self.read(Object::new("secret", secret), self.cluster.secrets.all().get(secret).map(|it| &it.services), reader);
    }

    /// A host belongs to the services that have a route on it, or that would have one after a restore or a rollback.
    fn route(&mut self, Route { host, .. }: &Route, current: Option<&ServiceSpec>) {
        let (cluster, through) = (self.cluster, Object::new("host", host));
        // A host takes its requests from the wildcard that matches it.
        let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}")).unwrap_or_default();
        for other in [host, &wildcard].into_iter().flat_map(|host| cluster.traffic.host_services(host)) {
            self.service(other, Some(&through));
        }
        let has_host = |spec: &ServiceSpec| spec.traffic.routes.iter().any(|it| [host, &wildcard].contains(&&it.host));
        if current.is_some_and(has_host) {
            return;
        }
        self.items.push(Affected::Host(host.clone()));
        let earlier = cluster.services.iter().flat_map(|service| &service.history).map(|rev| rev.spec.clone());
        let owners = earlier.chain(self.restorable()).filter(|other| has_host(other)).map(|other| other.name.clone());
        for owner in owners.collect::<BTreeSet<_>>() {
            self.claimed(&owner, &through);
        }
    }

    /// A port belongs to the services that may run on the same node, even while they are stopped or deleted.
    fn fixed_port(&mut self, port: FixedPort, spec: &ServiceSpec, current: Option<&ServiceSpec>) {
        let collides = |own: &ServiceSpec, other: &ServiceSpec| {
            [own, other].iter().all(|spec| spec.fixed_ports().into_iter().any(|it| it.collides_with(port)))
                && may_meet(own, other)
        };
        let living = self.cluster.services.iter().map(|service| service.current.spec.clone());
        let others = living.filter(|it| !it.ports.is_empty() || !it.sockets.is_empty()).chain(self.restorable());
        for other in others.filter(|it| collides(spec, it) && !current.is_some_and(|own| collides(own, it))) {
            self.claimed(&other.name, &Object::new("port", port.number));
        }
    }

    fn claimed(&mut self, owner: &ServiceName, what: &Object) {
        self.items.push(Affected::Within { owner: Object::new("service", owner), through: Some(what.clone()) });
    }

    /// The last specifications of the deleted services.
    fn restorable(&mut self) -> Vec<Arc<ServiceSpec>> {
        let last = || self.cluster.all_restorable().filter_map(|mut all| Some(all.pop()?.spec)).collect();
        self.restorable.get_or_insert_with(last).clone()
    }

    /// The other parts of an app that resolve its names, and so would send their requests for `name` to `part`.
    pub(super) fn name_in_app(&mut self, part: &ServiceName, name: &str) {
        let cluster = self.cluster;
        let app = self.app.clone().or_else(|| Some(cluster.app_of(part)?.app));
        for other in app.iter().flat_map(|app| cluster.live_parts(app)).filter(|other| other != part) {
            if cluster.services.get(&other).is_some_and(|it| it.current.spec.wants_own_network()) {
                self.service(&other, Some(&Object::new("name", name)));
            }
        }
    }

    /// The key of a new part counts as an alias, because the other parts may use that name for another host.
    pub(super) fn new_part(&mut self, part: &ServiceName) {
        if let Some(app) = self.app.as_ref().filter(|_| self.cluster.services.get(part).is_none()) {
            self.name_in_app(part, part.as_str().strip_prefix(&format!("{app}-")).unwrap_or(part.as_str()));
        }
    }

    pub(super) fn backup_target(&mut self, name: &TargetName, user: &ServiceName) {
        let Ok(known) = self.cluster.backup_target(name) else { return };
        let app = self.app.clone().or_else(|| Some(self.cluster.app_of(user)?.app));
        let allows =
            |it: &String| matches(it, user.as_str()) || app.as_ref().is_some_and(|app| matches(it, app.as_str()));
        if !known.target.users.is_empty() && !known.target.users.iter().any(allows) {
            self.items.push(Affected::Reserved(format!("using the backup target `{name}` for `{user}`")));
        }
    }
}

/// Whether two specifications may have instances on one node.
fn may_meet(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let named = |spec: &ServiceSpec| match &spec.placement {
        Placement::Named(places) => places.len() == spec.named_nodes().count(),
        Placement::Cluster { .. } | Placement::EachNode { .. } => false,
    };
    !named(one) || !named(other) || one.named_nodes().any(|node| other.named_nodes().any(|it| it == node))
}
