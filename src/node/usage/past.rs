//! The usage of this node's services, one sample per minute for the last hour. Meant for small charts; use a monitoring
//! system for more. Shell.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{MissedTickBehavior, interval};

use narun_core::ids::{InstanceId, ServiceName};
use narun_exec::usage::Usage;
use narun_sys::clock;

use super::local;
use crate::handle::NodeHandle;

/// The sampling interval.
pub(super) const EVERY: Duration = Duration::from_secs(60);

/// How many samples are kept of each service, and of the host.
pub(super) const KEPT: usize = 60;

/// The total usage of a service's instances on one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Sample {
    /// Minutes since 1970.
    #[n(0)]
    pub minute: u64,
    /// Memory at that time, in bytes.
    #[n(1)]
    pub memory: u64,
    /// CPU time since the previous sample, in microseconds.
    #[n(2)]
    pub cpu_us: u64,
}

/// The samples of one node. Cheap to clone.
#[derive(Clone, Default, Debug)]
pub struct Past(Arc<Mutex<Kept>>);

#[derive(Default, Debug)]
struct Kept {
    services: BTreeMap<ServiceName, VecDeque<Sample>>,
    /// Each instance's total CPU time at the previous sample.
    before: BTreeMap<InstanceId, u64>,
}

impl Past {
    /// Takes a sample every minute while the node runs.
    pub async fn run(self, node: NodeHandle) {
        let mut minutes = interval(EVERY);
        minutes.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            minutes.tick().await;
            let all = local::all(&node.view()).await;
            self.take(clock::now().0 / 60_000, all);
        }
    }

    fn take(&self, minute: u64, all: Vec<(InstanceId, Usage)>) {
        let mut kept = self.0.lock();
        let mut now: BTreeMap<ServiceName, Sample> = BTreeMap::new();
        let mut spent = BTreeMap::new();
        for (instance, usage) in all {
            let sample = now.entry(instance.service.clone()).or_insert(Sample { minute, ..Sample::default() });
            sample.memory += usage.memory.unwrap_or_default();
            let cpu = usage.cpu_us.unwrap_or_default();
            // A restarted instance counts from zero. An instance seen for the first time may have run for long, so it
            // adds nothing.
            sample.cpu_us += match kept.before.get(&instance) {
                Some(before) if *before <= cpu => cpu - before,
                Some(_) => cpu,
                None => 0,
            };
            spent.insert(instance, cpu);
        }
        kept.before = spent;
        kept.services.retain(|_, samples| samples.back().is_some_and(|last| last.minute + KEPT as u64 > minute));
        for (service, sample) in now {
            let samples = kept.services.entry(service).or_default();
            samples.push_back(sample);
            if samples.len() > KEPT {
                samples.pop_front();
            }
        }
    }

    /// A service's samples on this node, oldest first.
    pub(super) fn of(&self, service: &ServiceName) -> Vec<Sample> {
        let kept = self.0.lock();
        kept.services.get(service).map(|samples| samples.iter().copied().collect()).unwrap_or_default()
    }
}

/// Sums the samples of several nodes by minute.
pub(super) fn merged(all: impl IntoIterator<Item = Sample>) -> Vec<Sample> {
    let mut minutes: BTreeMap<u64, Sample> = BTreeMap::new();
    for Sample { minute, memory, cpu_us } in all {
        let sum = minutes.entry(minute).or_insert(Sample { minute, ..Sample::default() });
        sum.memory += memory;
        sum.cpu_us += cpu_us;
    }
    minutes.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(index: u32, memory: u64, cpu_us: u64) -> (InstanceId, Usage) {
        let instance = InstanceId { service: ServiceName::new("web").unwrap(), index };
        (instance, Usage { memory: Some(memory), cpu_us: Some(cpu_us), ..Usage::default() })
    }

    #[test]
    fn minutes_are_sums_over_instances_and_nodes() {
        let (past, web) = (Past::default(), ServiceName::new("web").unwrap());
        past.take(1, vec![used(0, 10, 1_000), used(1, 20, 500)]);
        past.take(2, vec![used(0, 11, 1_700), used(1, 20, 100)]);
        let samples = past.of(&web);
        assert_eq!(samples[0], Sample { minute: 1, memory: 30, cpu_us: 0 });
        assert_eq!(samples[1], Sample { minute: 2, memory: 31, cpu_us: 800 }, "one was restarted");
        let both = merged(samples.iter().copied().chain([Sample { minute: 2, memory: 1, cpu_us: 1 }]));
        assert_eq!((both.len(), both[1]), (2, Sample { minute: 2, memory: 32, cpu_us: 801 }));
    }

    #[test]
    fn an_hour_is_kept_and_what_has_ended_is_forgotten() {
        let (past, web) = (Past::default(), ServiceName::new("web").unwrap());
        for minute in 0..100 {
            past.take(minute, vec![used(0, 1, minute)]);
        }
        assert_eq!((past.of(&web).len(), past.of(&web)[0].minute), (KEPT, 40));
        past.take(99 + KEPT as u64, Vec::new());
        assert_eq!(past.of(&web), []);
    }
}
