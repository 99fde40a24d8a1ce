//! The part of the view that a token with a scope may see. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use narun_crdt::access::{Grant, Named};

use crate::apps::view::AppsView;
use crate::certificates::view::{CertificateView, CertificatesView};
use crate::view::{DrainView, NodeView, Problem, View};

impl View {
    /// The view without the named objects that are outside a grant's scope. Nodes and the ledger remain.
    pub fn within(&self, grant: &Grant) -> Self {
        let Self {
            services,
            apps,
            instances,
            leftover_runs,
            routes,
            certificates,
            files,
            secrets,
            volumes,
            snapshots,
            workflows,
            problems,
            nodes,
            // A token with a scope is not an administrator.
            tickets: _,
            tokens: _,
            token_rules: _,
            audit_entries: _,
            backup_targets: _,
            notifications: _,
            // These contain no names of workloads. The API looks blobs up only through the objects that refer to them.
            me: _,
            copies: _,
            former: _,
            departed: _,
            settings: _,
            is_ledger_upgraded: _,
            awaits_upgrade: _,
            awaits_catalog: _,
            overlooked: _,
        } = self;
        let grant = &apps.widened(grant);
        let mut apps = AppsView::clone(apps);
        apps.all.retain(|name, _| grant.covers(Named::Other, name.as_str()));
        Arc::make_mut(&mut apps.owners).retain(|name, _| grant.covers(Named::Service, name.as_str()));
        Self {
            services: covered(services, grant, Named::Service, |service| service.name.as_str()),
            instances: covered(instances, grant, Named::Service, |instance| instance.service.as_str()),
            leftover_runs: only(leftover_runs, |run| grant.covers(Named::Service, run.schedule.as_str())),
            routes: only(routes, |route| {
                route.service.as_ref().is_some_and(|name| grant.covers(Named::Service, name.as_str()))
            }),
            certificates: Arc::new(certificates_within(certificates, grant)),
            files: covered(files, grant, Named::Input, |file| file.name.as_str()),
            secrets: covered(secrets, grant, Named::Input, |secret| secret.name.as_str()),
            volumes: covered(volumes, grant, Named::Service, |volume| volume.id.instance.service.as_str()),
            snapshots: Arc::new(snapshots.within(grant)),
            workflows: covered(workflows, grant, Named::Other, |workflow| workflow.name.as_str()),
            apps: Arc::new(apps),
            problems: only(problems, |problem| is_problem_visible(grant, problem)),
            nodes: Arc::new(nodes.iter().map(|node| node_within(node, grant)).collect()),
            tickets: Arc::default(),
            tokens: Arc::default(),
            token_rules: Arc::default(),
            audit_entries: Arc::default(),
            backup_targets: Arc::default(),
            notifications: Arc::default(),
            ..self.clone()
        }
    }
}

/// The rows of a list, which is sorted by `name`, that are in a grant's scope. Every request of a token calls this, so
/// it visits only the names that start as one of the patterns does.
fn covered<T: Clone>(all: &Arc<Vec<T>>, grant: &Grant, kind: Named, name: impl Fn(&T) -> &str) -> Arc<Vec<T>> {
    if !grant.is_scoped() {
        return all.clone();
    }
    let starts: BTreeSet<&str> =
        grant.scope.iter().chain(&grant.parts).filter_map(|pattern| pattern.split('*').next()).collect();
    let (mut rest, mut kept) = (all.as_slice(), Vec::new());
    for start in starts {
        rest = &rest[rest.partition_point(|row| name(row) < start)..];
        let (candidates, after) = rest.split_at(rest.partition_point(|row| name(row).starts_with(start)));
        kept.extend(candidates.iter().filter(|row| grant.covers(kind, name(row))).cloned());
        rest = after;
    }
    Arc::new(kept)
}

fn only<T: Clone>(all: &Arc<Vec<T>>, is_kept: impl Fn(&T) -> bool) -> Arc<Vec<T>> {
    match all.iter().all(&is_kept) {
        true => all.clone(),
        false => Arc::new(all.iter().filter(|one| is_kept(one)).cloned().collect()),
    }
}

/// The hosts on which a service in scope has a route.
fn certificates_within(all: &CertificatesView, grant: &Grant) -> CertificatesView {
    let within = |row: &CertificateView| {
        let services: Vec<_> =
            row.services.iter().filter(|name| grant.covers(Named::Service, name.as_str())).cloned().collect();
        (!services.is_empty()).then(|| CertificateView { services, ..row.clone() })
    };
    CertificatesView { settings: all.settings.clone(), hosts: all.hosts.iter().filter_map(within).collect() }
}

fn node_within(node: &Arc<NodeView>, grant: &Grant) -> Arc<NodeView> {
    if node.drain.is_none() && node.programs.is_empty() {
        return node.clone();
    }
    let drain = node.drain.as_ref().map(|drain| {
        let left = drain.left.iter().filter(|left| grant.covers(Named::Service, left.service.as_str()));
        DrainView { left: left.cloned().collect(), ..drain.clone() }
    });
    Arc::new(NodeView { drain, programs: Default::default(), ..NodeView::clone(node) })
}

/// The service in the name of an instance, `SERVICE-INDEX`.
pub fn service_of_instance(instance: &str) -> &str {
    instance.rsplit_once('-').map_or(instance, |(service, _)| service)
}

/// Whether a problem is about the cluster itself, or about an object in a grant's scope.
pub fn is_problem_visible(grant: &Grant, problem: &Problem) -> bool {
    let subject = problem.subject.as_str();
    match problem.code.words().1 {
        "node" | "ledger" => true,
        "instance" | "volume" => {
            grant.covers(Named::Service, service_of_instance(subject.split('/').next().unwrap_or(subject)))
        }
        word => grant.covers(Named::of(word), subject),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::prelude::*;

    use narun_crdt::access::Right;

    use super::*;

    proptest! {
        #[test]
        fn the_search_finds_exactly_the_names_in_scope(
            mut names in prop::collection::vec("[ab.-]{1,4}", 0..40),
            scope in prop::collection::btree_set("[ab.*-]{1,3}", 0..4),
        ) {
            names.sort();
            let (names, grant) = (Arc::new(names), Grant { scope, ..Grant::of(Right::Read) });
            let expected = only(&names, |name| grant.covers(Named::Other, name));
            prop_assert_eq!(covered(&names, &grant, Named::Other, String::as_str), expected);
        }
    }

    #[test]
    fn names_outside_the_scope_are_not_visited() {
        let names: Arc<Vec<String>> = Arc::new((0..5_000).map(|number| format!("s{number:04}")).collect());
        let grant = Grant { scope: ["s001*", "s4999"].map(str::to_owned).into(), ..Grant::of(Right::Read) };
        let visits = Cell::new(0);
        let found = covered(&names, &grant, Named::Other, |name| {
            visits.set(visits.get() + 1);
            name.as_str()
        });
        assert!(found.len() == 11 && visits.get() < 100, "{found:?} after {visits:?} visits");
    }
}
