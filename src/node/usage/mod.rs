//! The current resource usage of a service's instances, queried at any node and gathered from all that run them. Plain
//! data and a trait.
//!
//! The figures are the kernel's counters, read on request (`local`), and the disk usage, which is cached
//! (`disk`). Nothing goes through the roster. `gather` queries this node and every other member that runs an instance
//! (where `serve` responds, in the frames of `wire`). The statistics of routes come from the ingress nodes likewise,
//! and the usage of hosts (`host`) from all members.

pub mod disk;
pub mod gather;
pub mod host;
pub mod local;
pub mod past;
pub mod requests;
pub mod serve;
pub mod wire;

#[cfg(test)]
mod cluster_tests;

use narun_core::ids::{NodeName, RunId, VolumeId};
use narun_core::traffic::RouteStatistics;
use narun_exec::usage::Usage;

use crate::proxy_shell::ProxyShell;
use disk::DiskUse;
use past::{Past, Sample};

/// What one instance uses.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct InstanceUsage {
    #[n(0)]
    pub index: u32,
    #[n(1)]
    pub run: RunId,
    /// `None` if the instance has no cgroup to account for it.
    #[n(2)]
    pub usage: Option<Usage>,
    /// The disk usage of the working directory and logs, in bytes. `None` from older versions and before the first
    /// measurement.
    #[n(3)]
    pub disk: Option<u64>,
}

/// The disk usage of a volume.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct VolumeUsage {
    #[n(0)]
    pub id: VolumeId,
    /// In bytes. `None` before the first measurement.
    #[n(1)]
    pub used: Option<u64>,
    /// The quota in bytes, if there is one.
    #[n(2)]
    pub limit: Option<u64>,
}

/// A node's usage data other than the kernel's counters. Cheap to clone.
#[derive(Clone, Debug)]
pub struct KnownUsage {
    pub disk: DiskUse,
    /// The last hour.
    pub past: Past,
    pub host: host::HostMeter,
    /// The source of the statistics of routes.
    pub proxy: ProxyShell,
}

/// What all instances of a service use.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ServiceUsage {
    /// The running instances with their nodes, sorted by index and node.
    pub instances: Vec<(NodeName, InstanceUsage)>,
    /// The volumes with their nodes.
    pub volumes: Vec<(NodeName, VolumeUsage)>,
    /// The totals for the last hour, oldest minute first.
    pub past: Vec<Sample>,
    /// The nodes with instances or volumes that did not respond, each with the reason.
    pub silent: Vec<(NodeName, String)>,
}

/// The requests for a service's routes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ServiceRequests {
    /// The statistics of each ingress node.
    pub routes: Vec<(NodeName, RouteStatistics)>,
    /// The minutes of the last hour that have had requests, summed over the nodes.
    pub past: Vec<requests::Minute>,
    /// The ingress nodes that did not respond, each with the reason.
    pub silent: Vec<(NodeName, String)>,
}
