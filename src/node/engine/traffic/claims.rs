//! Decides which service holds a host and path. Pure.
//!
//! A request that would create a second claim is refused. Two claims still meet after a partition, and after an
//! automatic rollback. Each revision therefore stores since when its service has claimed each route without
//! interruption, and the earliest claim wins on every node. The API's route holds all paths of its host, because a
//! page of another service on that origin could use the sessions of the web UI.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::SecretName;
use narun_core::ids::ServiceName;
use narun_core::proxy::PROXY_SERVICE;
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_spec::ServiceSpec;
use narun_spec::traffic::{Route, Tls};

use super::Traffic;
use crate::ClusterState;
use crate::services::Rev;

impl Traffic {
    /// Replaces the claims of a service by those of its `revisions`, of which the first is current. With `yields`, they
    /// follow all other claims.
    pub(super) fn set_routes(&mut self, name: &ServiceName, revisions: &[&Rev], yields: bool) {
        let before = self.routed.remove(name);
        for Route { host, path, .. } in before.iter().flat_map(|spec| &spec.traffic.routes) {
            let Some(paths) = self.claims.get_mut(host) else { continue };
            if let Some(claims) = paths.get_mut(path) {
                claims.retain(|(_, service)| service != name);
                if claims.is_empty() {
                    paths.remove(path);
                }
            }
            if paths.is_empty() {
                self.claims.remove(host);
            }
        }
        let mut routes: Vec<Route> = Vec::new();
        for Rev { spec, revision, .. } in revisions {
            let own = routes.len();
            for (at, route) in spec.traffic.routes.iter().enumerate() {
                if routes[..own].iter().any(|later| later.is_at(route)) {
                    continue;
                }
                let since = revision.observed.as_ref().and_then(|observed| observed.claimed.get(at).copied());
                let claims = self.claims.entry(route.host.clone()).or_default().entry(route.path.clone()).or_default();
                claims.insert((if yields { LAST } else { since.unwrap_or(revision.at) }, name.clone()));
                routes.push(route.clone());
            }
        }
        self.generation += u64::from(before.is_some() || !routes.is_empty());
        let Some(mut spec) = revisions.first().filter(|_| !routes.is_empty()).map(|rev| rev.spec.clone()) else {
            return;
        };
        if spec.traffic.routes != routes {
            Arc::make_mut(&mut spec).traffic.routes = routes;
        }
        self.routed.insert(name.clone(), spec);
    }

    /// The service that has won the host and path of a route.
    pub(super) fn holder(&self, route: &Route) -> Option<&ServiceName> {
        self.claims_on(route).next().map(|(_, service)| service)
    }

    /// The claims on the host and path of a route, earliest first.
    fn claims_on(&self, route: &Route) -> impl DoubleEndedIterator<Item = &(Wall, ServiceName)> + use<'_> {
        self.claims.get(&route.host).and_then(|paths| paths.get(&route.path)).into_iter().flatten()
    }

    pub(crate) fn is_api_host(&self, host: &str) -> bool {
        self.api.as_ref().is_some_and(|(api, _)| api == host)
    }

    /// Whether a service has won the host and path of a route.
    pub(super) fn holds(&self, service: &ServiceName, route: &Route) -> bool {
        !self.is_api_host(&route.host) && self.claims_on(route).next().is_some_and(|(_, first)| first == service)
    }

    /// The routes of all services, including those that have lost their claim.
    pub(crate) fn declared(&self) -> impl Iterator<Item = (&ServiceSpec, &Route)> {
        self.routed.values().flat_map(|spec| spec.traffic.routes.iter().map(move |route| (&**spec, route)))
    }

    /// The routes that have won their claim.
    pub(super) fn winning(&self) -> impl Iterator<Item = (&ServiceSpec, &Route)> {
        self.declared().filter(|(spec, route)| self.holds(&spec.name, route))
    }

    /// The secret in each `basicAuth`, with the host and the service of its route.
    pub(crate) fn passwords(&self) -> impl Iterator<Item = (&SecretName, &String, &ServiceName)> {
        self.declared().filter_map(|(spec, route)| Some((route.options.basic_auth.as_ref()?, &route.host, &spec.name)))
    }

    /// Whether a service already serves the host and path of a route, with the same certificate.
    pub(crate) fn serves(&self, service: &ServiceName, route: &Route) -> bool {
        let mut own = self.routed.get(service).into_iter().flat_map(|spec| &spec.traffic.routes);
        self.holds(service, route) && own.any(|it| it.host == route.host && it.tls == route.tls)
    }

    /// The services that hold a path of a host, each once.
    pub(crate) fn host_services(&self, host: &str) -> impl Iterator<Item = &ServiceName> + use<'_> {
        let paths = self.claims.get(host).filter(|_| !self.is_api_host(host)).into_iter().flat_map(BTreeMap::values);
        paths.filter_map(BTreeSet::first).map(|(_, service)| service).collect::<BTreeSet<_>>().into_iter()
    }

    /// The hosts that are served over TLS. Where the routes of a host differ, the earliest claim decides.
    pub(crate) fn tls_hosts(&self) -> BTreeMap<&str, &Tls> {
        let secured = self.winning().filter(|(_, route)| route.tls != Tls::Off);
        let mut secured: Vec<&Route> = secured.map(|(_, route)| route).collect();
        secured.sort_by_cached_key(|route| self.claims_on(route).next());
        let mut hosts = BTreeMap::new();
        for route in secured {
            hosts.entry(route.host.as_str()).or_insert(&route.tls);
        }
        hosts.extend(self.api.iter().filter(|(_, tls)| *tls != Tls::Off).map(|(host, tls)| (host.as_str(), tls)));
        hosts
    }

    /// Since when a new revision claims each of its routes. A new claim follows all known ones, whatever the clocks.
    pub(crate) fn claimed(&self, spec: &ServiceSpec, now: Wall) -> Vec<Wall> {
        let claims = |route| self.claims_on(route).filter(|(since, _)| *since != LAST);
        let since = |route| match claims(route).find(|(_, service)| *service == spec.name) {
            Some((since, _)) => *since,
            None => claims(route).next_back().map_or(now, |(last, _)| now.max(last.plus(STEP))),
        };
        spec.traffic.routes.iter().map(since).collect()
    }
}

/// The time of a claim that yields to all others.
const LAST: Wall = Wall(u64::MAX);

/// The resolution of [`Wall`].
const STEP: Duration = Duration::from_millis(1);

/// A host and path as users write them.
pub(super) fn location(host: &str, path: &str) -> String {
    format!("{host}{}", path.trim_end_matches('/'))
}

impl ClusterState {
    /// Refuses a user's request that stores `specs` and deletes `removed`, if a claim would then be held twice.
    pub(crate) fn check_claims(&self, specs: &[&ServiceSpec], removed: &[ServiceName]) -> Result<(), Refusal> {
        let conflict = |text: String, hint: &str| Err(Refusal::conflict(text).hint(hint));
        let replaced: BTreeSet<&ServiceName> = specs.iter().map(|spec| &spec.name).chain(removed).collect();
        let mut new: BTreeMap<(&str, &str), &ServiceName> = BTreeMap::new();
        for spec in specs {
            let name = &spec.name;
            if name.as_str() == PROXY_SERVICE && self.services.get(name).is_none() {
                return conflict(format!("the name `{name}` is reserved for the proxy"), "choose another name");
            }
            for route in &spec.traffic.routes {
                let Route { host, path, .. } = route;
                if self.traffic.is_api_host(host) {
                    return conflict(format!("`{host}` is the host of the API's route"), "choose another host");
                }
                let mut claims = self.traffic.claims_on(route).map(|(_, service)| service);
                let holder =
                    claims.find(|other| !replaced.contains(other)).filter(|_| !self.traffic.holds(name, route));
                if let Some(other) = new.insert((host, path), name).filter(|other| *other != name).or(holder) {
                    let text = format!("`{name}` cannot have the route `{}`: `{other}` has it", location(host, path));
                    return conflict(text, "choose another host or path, or remove the other route first");
                }
            }
        }
        self.check_addresses(specs)
    }
}
