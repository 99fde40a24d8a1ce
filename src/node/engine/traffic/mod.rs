//! Routes and service addresses: what the catalog declares, and what follows for this node's proxy. Pure.
//!
//! - `claims` decides which service holds a host and path, and refuses a second claim.
//! - `connect` gives programs the addresses of the services that they connect to.
//! - `settings` stores maintenance mode and the route of the API.
//! - `table` derives the table of this node's proxy, and `proxy` runs that proxy.
//! - `view` lists the routes and their problems.
//!
//! The routes of a service are always those of its current revision, so a deploy or a rollback changes them at once.
//! Their requests go to the ready runs of any revision.

mod claims;
pub(crate) mod connect;
pub(crate) mod names;
pub(crate) mod proxy;
mod proxy_plan;
pub(crate) mod settings;
mod table;
pub mod view;

#[cfg(test)]
mod drain_tests;
#[cfg(test)]
mod proxy_tests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use narun_core::ids::ServiceName;
use narun_core::time::Wall;
use narun_spec::ServiceSpec;
use narun_spec::traffic::Tls;

use crate::services::Service;

pub(crate) use table::LocalRun;

/// An index over the catalog. It is empty in a cluster without routes and `connect`.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// The current specifications that have routes.
    routed: BTreeMap<ServiceName, Arc<ServiceSpec>>,
    /// The claims by host and path, earliest first. No map or set is empty.
    claims: BTreeMap<String, BTreeMap<String, BTreeSet<(Wall, ServiceName)>>>,
    /// The services that the retained revisions of each service connect to.
    targets: BTreeMap<ServiceName, BTreeSet<ServiceName>>,
    /// The inverse of `targets`.
    callers: BTreeMap<ServiceName, BTreeSet<ServiceName>>,
    /// The pages of the services that are in maintenance.
    pages: BTreeMap<ServiceName, String>,
    /// The host of the API's route, and its certificate.
    api: Option<(String, Tls)>,
    generation: u64,
}

impl Traffic {
    /// Updates the index after a change of a service's document.
    pub(crate) fn update_service(&mut self, name: &ServiceName, service: Option<&Service>) {
        self.set_routes(name, service.map(|service| &service.current));
        self.set_targets(name, service);
    }

    /// A number that changes whenever the routes may have changed.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }
}
