//! Routes and service addresses: what the catalog declares, and what follows for this node's proxy. Pure.
//!
//! - `claims` decides which service holds a host and path, and refuses a second claim.
//! - `connect` gives programs the addresses of the services that they connect to.
//! - `settings` stores maintenance mode and the route of the API.
//! - `table` derives the table of this node's proxy, and `proxy` runs that proxy.
//! - `files` chooses the releases whose static files are served.
//! - `ingress` opens a node's ports, and withdraws the node from load balancers.
//! - `paths` and `failures` act on what the proxies have found out about their paths.
//! - `view` lists the routes and their problems.
//!
//! The routes of a service are those of its current revision, so a deploy or a rollback changes them at once. A part of
//! an app also keeps those that it has lost, until the app's revision is healthy. Requests go to the ready runs of any
//! revision.

mod claims;
pub(crate) mod connect;
mod failures;
pub mod files;
pub(crate) mod ingress;
pub(crate) mod names;
mod paths;
pub(crate) mod proxy;
mod proxy_plan;
pub(crate) mod settings;
mod table;
pub mod view;

#[cfg(test)]
mod drain_tests;
#[cfg(test)]
mod path_tests;
#[cfg(test)]
mod proxy_tests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use narun_core::ids::ServiceName;
use narun_core::time::Wall;
use narun_crdt::catalog::DocKey;
use narun_spec::ServiceSpec;
use narun_spec::traffic::{Connect, Tls};

use crate::ClusterState;
use crate::services::Rev;

pub(crate) use table::{LocalRun, local_ports, routed_ports};

/// An index over the catalog. It is empty in a cluster without routes and `connect`.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// The current specifications that have routes.
    routed: BTreeMap<ServiceName, Arc<ServiceSpec>>,
    /// The claims by host and path, earliest first. No map or set is empty.
    claims: BTreeMap<String, BTreeMap<String, BTreeSet<(Wall, ServiceName)>>>,
    /// The services that the retained revisions of each service connect to.
    targets: BTreeMap<ServiceName, BTreeSet<ServiceName>>,
    /// The `connect` of the last current revision of each service in `targets`.
    last_connects: BTreeMap<ServiceName, Vec<Connect>>,
    /// The inverse of `targets`.
    callers: BTreeMap<ServiceName, BTreeSet<ServiceName>>,
    /// The pages of the services that are in maintenance.
    pages: BTreeMap<ServiceName, String>,
    /// The host of the API's route, and its certificate.
    api: Option<(String, Tls)>,
    generation: u64,
}

impl ClusterState {
    /// Updates the index after a change of the document of a service or of its app.
    pub(crate) fn update_traffic(&mut self, name: &ServiceName) {
        let (service, earlier) = (self.services.get(name), self.revision_in_force(name));
        let revisions: Vec<&Rev> = service.map(|service| &service.current).into_iter().chain(&earlier).collect();
        self.traffic.set_routes(name, &revisions, self.apps.has_retired(name));
        // The runs of a deleted service still connect while they finish their requests.
        if service.is_some() || self.catalog.get(&DocKey::service(name)).is_none() {
            self.traffic.set_targets(name, service);
        }
    }
}

impl Traffic {
    /// A number that changes whenever the routes may have changed.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }
}
