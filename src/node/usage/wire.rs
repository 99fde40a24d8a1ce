//! The usage protocol between nodes: one request, one response. Pure.
//!
//! Framed like the log protocol: a length (four bytes, big-endian) and a CBOR value.

use narun_core::ids::ServiceName;
use narun_core::traffic::RouteStatistics;

use super::host::HostUsage;
use super::past::Sample;
use super::{InstanceUsage, VolumeUsage};

/// The protocol's name on a connection between members.
pub const PROTOCOL: &str = "/narun/usage/1";

/// The maximum number of instances in a response: as many as a keeper holds. Each takes at most about 200 bytes, so a
/// response fits in a frame (`logs::wire::FRAME_LEN_MAX`).
pub const INSTANCES_MAX: usize = 4096;

/// A usage request.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Question {
    #[n(0)]
    pub service: ServiceName,
    /// Requests the statistics of the service's routes instead of its usage. Only nodes with a proxy are asked.
    #[cbor(n(1), default)]
    pub is_for_routes: bool,
    /// Requests the usage of the host instead. Earlier versions ignore this, and report on the service.
    #[n(2)]
    pub host: Option<HostQuestion>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct HostQuestion {
    #[n(0)]
    pub with_past: bool,
}

/// The maximum number of volumes in a response, so that it still fits in a frame.
pub const VOLUMES_MAX: usize = 1024;

/// A usage response.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Answer {
    /// The service's instances that run on the node.
    #[n(0)]
    pub instances: Vec<InstanceUsage>,
    /// The service's volumes on the node, including unused ones.
    #[n(1)]
    #[cbor(default)]
    pub volumes: Vec<VolumeUsage>,
    /// The samples of the last hour. Empty from older versions.
    #[n(2)]
    #[cbor(default)]
    pub past: Vec<Sample>,
    #[cbor(n(3), default)]
    pub routes: Vec<RouteStatistics>,
    #[n(4)]
    pub host: Option<HostUsage>,
    #[cbor(n(5), default)]
    pub requests: Vec<super::requests::Minute>,
}

#[cfg(test)]
mod tests {
    use narun_core::ids::{InstanceId, RunId, VolumeId, VolumeName};
    use narun_exec::usage::{Pressure, Usage};

    use super::*;
    use crate::logs::wire::{FRAME_LEN_MAX, encode};

    #[test]
    fn the_largest_answer_fits_a_frame() {
        let (most, pressure) = (Some(u64::MAX), Some(Pressure { some: 10_000, full: 10_000 }));
        let usage = Usage {
            memory: most,
            memory_is_summed: true,
            memory_peak: most,
            memory_max: most,
            oom_kills: most,
            cpu_us: most,
            throttled_us: most,
            throttled_periods: most,
            pids: most,
            pids_peak: most,
            pids_max: most,
            cpu_pressure: pressure,
            memory_pressure: pressure,
            io_pressure: pressure,
        };
        let one = InstanceUsage { index: u32::MAX, run: RunId([7; 16]), usage: Some(usage), disk: most };
        let name = "x".repeat(63);
        let instance = InstanceId { service: ServiceName::new(&name).unwrap(), index: u32::MAX };
        let id = VolumeId { instance, origin: u32::MAX, name: VolumeName::new(&name).unwrap() };
        let volume = VolumeUsage { id, used: most, limit: most };
        let past = vec![Sample { minute: u64::MAX, memory: u64::MAX, cpu_us: u64::MAX }; 60];
        let answer = Answer {
            instances: vec![one; INSTANCES_MAX],
            volumes: vec![volume; VOLUMES_MAX],
            past,
            ..Answer::default()
        };
        let len = encode(&answer).len() - 4;
        assert!(len <= FRAME_LEN_MAX, "{len}");
    }
}
