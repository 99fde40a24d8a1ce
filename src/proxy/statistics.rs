//! Counts the responses of each route. Shell.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;

use narun_core::ids::ServiceName;
use narun_core::traffic::{Failure, FailureCause, LATENCY_BOUNDS_MS, Route, RouteStatistics};
use narun_sys::clock;

use crate::dial::Failed;

/// Routes that differ only in their methods share their counters.
type Key = (Option<ServiceName>, String, String);

#[derive(Default)]
pub(crate) struct Counters {
    key: Key,
    responses: [AtomicU64; 5],
    latencies: [AtomicU64; LATENCY_BOUNDS_MS.len() + 1],
    latency_sum_us: AtomicU64,
    failures: Mutex<BTreeMap<FailureCause, Failure>>,
}

/// The counters of each of `routes`. A route that was in the previous table continues to count.
pub(crate) fn carry_over(previous: &[Arc<Counters>], routes: &[Route]) -> Vec<Arc<Counters>> {
    let mut known: BTreeMap<Key, Arc<Counters>> = previous.iter().map(|old| (old.key.clone(), old.clone())).collect();
    let counters = |route: &Route| {
        let entry = known.entry((route.service.clone(), route.host.clone(), route.path.clone()));
        entry.or_insert_with_key(|key| Arc::new(Counters { key: key.clone(), ..Counters::default() })).clone()
    };
    routes.iter().map(counters).collect()
}

pub(crate) fn report(counters: &[Arc<Counters>]) -> Vec<RouteStatistics> {
    let distinct: BTreeMap<&Key, &Counters> = counters.iter().map(|counters| (&counters.key, &**counters)).collect();
    let report = |((service, host, path), counters): (&Key, &Counters)| RouteStatistics {
        service: service.clone(),
        host: host.clone(),
        path: path.clone(),
        responses: counters.responses.each_ref().map(|count| count.load(Relaxed)),
        latencies: counters.latencies.each_ref().map(|count| count.load(Relaxed)),
        latency_sum_us: counters.latency_sum_us.load(Relaxed),
        failures: counters.failures.lock().values().cloned().collect(),
    };
    distinct.into_iter().map(report).collect()
}

impl Counters {
    pub(crate) fn count_response(&self, status: u16, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        let bucket = LATENCY_BOUNDS_MS.partition_point(|&bound| u64::from(bound) * 1_000 < micros);
        self.responses[usize::from(status / 100).clamp(1, 5) - 1].fetch_add(1, Relaxed);
        self.latencies[bucket].fetch_add(1, Relaxed);
        self.latency_sum_us.fetch_add(micros, Relaxed);
    }

    pub(crate) fn count_failure(&self, Failed { cause, instance, detail }: Failed) {
        let since_epoch = clock::since_epoch();
        let at_ms = u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX);
        let mut failures = self.failures.lock();
        let count = failures.get(&cause).map_or(0, |failure| failure.count) + 1;
        failures.insert(cause, Failure { cause, count, at_ms, instance, detail });
    }
}
