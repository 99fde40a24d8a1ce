//! The limit on the memory of all programs in a token's scope. Pure.
//!
//! A service counts with the limit of each instance, even while it is stopped, so that starting it needs no check.

use std::collections::BTreeMap;

use narun_core::ids::ServiceName;
use narun_core::refusal::Refusal;
use narun_crdt::access::{Grant, Named};
use narun_spec::{CronScope, Placement, RunMode, ServiceSpec};

use super::{Affected, Demand};
use crate::ClusterState;

const MEBIBYTE: u64 = 1 << 20;

impl ClusterState {
    /// What a specification may use in the whole cluster.
    pub(super) fn demand_of(&self, spec: &ServiceSpec) -> Demand {
        let nodes = self.nodes.members().len() as u64;
        let instances = match (&spec.mode, &spec.placement) {
            (RunMode::Job(_), _) => 1,
            (RunMode::Cron(cron), _) if cron.scope == CronScope::Cluster => 1,
            _ if spec.singleton => 1,
            (_, Placement::Named(places)) => places.iter().map(|place| u64::from(place.replicas)).sum(),
            (RunMode::Cron(_), _) => nodes,
            (_, Placement::Cluster { replicas }) => u64::from(*replicas),
            (_, Placement::EachNode { replicas }) => nodes * u64::from(*replicas),
        };
        let is_job = matches!(spec.mode, RunMode::Job(_));
        Demand { name: spec.name.clone(), is_job, instances, each_mb: spec.confinement.limits.memory_max / MEBIBYTE }
    }

    /// Refuses a request that takes a scope above its limit. A scope that is above it already may shrink.
    pub(super) fn check_memory(&self, grant: &Grant, affected: &[Affected]) -> Result<(), Refusal> {
        let demands = affected.iter().filter_map(|it| if let Affected::Memory(it) = it { Some(it) } else { None });
        let demands: Vec<&Demand> = demands.collect();
        let Some(max) = grant.limits.memory_mb.filter(|_| !demands.is_empty()) else { return Ok(()) };
        if let Some(Demand { name, .. }) = demands.iter().find(|it| it.each_mb == 0 && it.instances > 0) {
            let text = format!("`{name}` has no limit on its memory, but this token is limited to {max} MiB in total");
            return Err(Refusal::not_allowed(text).hint("set `memoryMB`, or `mem_limit` in a Compose file"));
        }
        let own = self.services.iter().filter(|it| grant.covers(Named::Service, it.name.as_str()));
        let mut services: BTreeMap<&ServiceName, u64> =
            own.map(|it| (&it.name, self.demand_of(&it.current.spec).total_mb())).collect();
        let sum = |all: &BTreeMap<_, u64>| all.values().fold(0, |sum: u64, one| sum.saturating_add(*one));
        let before = sum(&services);
        services.extend(demands.iter().filter(|it| !it.is_job).map(|it| (&it.name, it.total_mb())));
        let job = demands.iter().filter(|it| it.is_job).map(|it| it.total_mb()).max().unwrap_or(0);
        let after = sum(&services).saturating_add(job);
        if after <= max || after <= before {
            return Ok(());
        }
        let text = format!("the programs in this token's scope would have {after} MiB of memory: the limit is {max}");
        Err(Refusal::not_allowed(text).hint("lower `memoryMB` or `replicas`, or delete a service"))
    }
}

impl Demand {
    fn total_mb(&self) -> u64 {
        self.instances.saturating_mul(self.each_mb)
    }
}
