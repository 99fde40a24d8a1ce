//! Turns the results of a proxy's checks into [`Paths`]. Pure.
//!
//! Time is counted in checks, so a stall of the proxy is not blamed on anything else.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use super::errors::{Errors, Outcomes};
use super::{Paths, RouteKey, RunPort};
use crate::ids::{NodeName, ServiceName};
use crate::traffic::{Backend, Place, Table};

pub const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A path is broken after this many failed checks in a row: 10 s. A restart of a proxy takes less.
const BROKEN_AFTER: u32 = 6;

/// A service is vacant after this many checks without a ready instance: 20 s. A stop-first update takes less.
const VACANT_AFTER: u32 = 11;

/// The number of ports and of routes that are listed. More of them have a common cause.
const LISTED_MAX: usize = 200;

/// What one check has found.
#[derive(Default)]
pub struct Check {
    /// The peers of the table's remote backends that do not respond, each with the error.
    pub silent: BTreeMap<NodeName, String>,
    /// The [`checked_ports`] that accept no connections, each with the error.
    pub closed: BTreeMap<RunPort, String>,
    pub listener: Option<String>,
    pub unusable: BTreeMap<RouteKey, String>,
    /// The routes that have had requests since the last check.
    pub requests: BTreeMap<RouteKey, Outcomes>,
}

/// The ports of the ready local runs to which a route or a `connect` leads, each with the address that the proxy uses.
pub fn checked_ports(table: &Table) -> impl Iterator<Item = (RunPort, SocketAddr)> {
    table.services.values().flat_map(|upstream| {
        let ready = upstream.backends.iter().filter(|backend| backend.is_ready());
        ready.flat_map(|Backend { instance, run, place, .. }| {
            upstream.checked.iter().flatten().filter_map(move |port| {
                let Place::Local(ports) = place else { return None };
                Some((RunPort { instance: instance.clone(), run: *run, port: port.clone() }, ports.address(port)?))
            })
        })
    })
}

/// The number of consecutive checks that have found each fault, and its first error, which stays the same.
#[derive(Debug)]
struct Streaks<K, E = String>(BTreeMap<K, (u32, E)>);

impl<K, E> Default for Streaks<K, E> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone, E: Clone> Streaks<K, E> {
    fn add(&mut self, found: impl IntoIterator<Item = (K, E)>) {
        let mut before = std::mem::take(&mut self.0);
        for (key, error) in found {
            // A first error may only say that no attempt has ended yet, so it is replaced until it is reported.
            let (count, kept) = before.remove(&key).map_or((0, None), |(count, kept)| (count, Some(kept)));
            let error = kept.filter(|_| count >= BROKEN_AFTER).unwrap_or(error);
            self.0.insert(key, (count.saturating_add(1), error));
        }
    }

    fn lasting(&self, checks: u32) -> impl Iterator<Item = (K, E)> {
        let lasting = self.0.iter().filter(move |(_, (count, _))| *count >= checks);
        lasting.map(|(key, (_, error))| (key.clone(), error.clone()))
    }
}

#[derive(Debug, Default)]
pub struct PathWatch {
    silent: Streaks<NodeName>,
    closed: Streaks<RunPort>,
    listener: Streaks<()>,
    unusable: Streaks<RouteKey>,
    stranded: Streaks<ServiceName, ()>,
    vacant: Streaks<ServiceName, ()>,
    /// The called services that have had a ready instance since they were started.
    served: BTreeSet<ServiceName>,
    errors: BTreeMap<RouteKey, Errors>,
    reached: BTreeSet<NodeName>,
}

impl PathWatch {
    /// Adds a check. `is_offered` says whether the peer of a remote backend responds and serves it.
    pub fn add(&mut self, table: &Table, check: Check, is_offered: impl Fn(&NodeName, &Backend) -> bool) {
        let Check { silent, closed, listener, unusable, mut requests } = check;
        let (mut stranded, mut vacant, mut served) = (Vec::new(), Vec::new(), BTreeSet::new());
        for (name, upstream) in table.called().into_iter().filter_map(|name| table.services.get_key_value(name)) {
            let Some(ports) = &upstream.checked else { continue };
            let is_usable = |backend: &Backend| match &backend.place {
                Place::Remote(node) => is_offered(node, backend),
                Place::Local(_) => {
                    let (instance, run) = (&backend.instance, backend.run);
                    let is_open = |port| !closed.contains_key(&RunPort { instance: instance.clone(), run, port });
                    ports.is_empty() || ports.iter().cloned().any(is_open)
                }
            };
            let mut ready = upstream.backends.iter().filter(|backend| backend.is_ready()).peekable();
            if ready.peek().is_some() {
                stranded.extend((!ready.any(is_usable)).then(|| (name.clone(), ())));
            } else if upstream.is_overdue || self.served.contains(name) {
                vacant.push((name.clone(), ()));
            } else {
                continue;
            }
            served.insert(name.clone());
        }
        self.served = served;
        self.stranded.add(stranded);
        self.vacant.add(vacant);
        self.silent.add(silent);
        self.closed.add(closed);
        self.unusable.add(unusable);
        self.listener.add(listener.map(|error| ((), error)));

        for (route, _) in requests.iter().filter(|(_, outcomes)| !outcomes.failed.is_empty()) {
            self.errors.entry(route.clone()).or_default();
        }
        // A stopped service has no failures.
        let is_stopped = |route: &RouteKey| table.services.get(&route.service).is_some_and(|it| it.checked.is_none());
        self.errors
            .retain(|route, errors| !is_stopped(route) && errors.add(requests.remove(route).unwrap_or_default()));
    }

    /// The current state. A peer counts as reached as soon as it `is_heard`, because rollouts wait for that.
    pub fn paths(&mut self, table: &Table, is_heard: impl Fn(&NodeName) -> bool) -> Paths {
        let needed = table.needed_peers();
        let is_unreached = |(node, _): &(NodeName, String)| needed.contains(node) && !is_heard(node);
        let unreached: BTreeMap<NodeName, String> = self.silent.lasting(BROKEN_AFTER).filter(is_unreached).collect();
        let is_reached =
            |node: &&NodeName| is_heard(node) || (self.reached.contains(*node) && !unreached.contains_key(*node));
        self.reached = needed.iter().copied().filter(is_reached).cloned().collect();
        let failing = self.errors.iter().filter_map(|(route, errors)| Some((route.clone(), errors.symptom?)));
        Paths {
            reached: self.reached.clone(),
            unreached,
            stranded: self.stranded.lasting(BROKEN_AFTER).map(|(name, ())| name).take(LISTED_MAX).collect(),
            vacant: self.vacant.lasting(VACANT_AFTER).map(|(name, ())| name).take(LISTED_MAX).collect(),
            closed: self.closed.lasting(BROKEN_AFTER).take(LISTED_MAX).collect(),
            unusable: self.unusable.lasting(BROKEN_AFTER).take(LISTED_MAX).collect(),
            failing: failing.take(LISTED_MAX).collect(),
            listener: self.listener.lasting(BROKEN_AFTER).next().map(|((), error)| error),
            lacks_port: false,
        }
    }
}
