//! Counts the responses of each route. Shell.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;

use narun_core::ids::ServiceName;
use narun_core::paths::{Outcomes, RouteKey, Symptom};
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
    /// The outcomes of forwarded requests since the last check of the paths.
    succeeded: AtomicU64,
    failed: Mutex<BTreeMap<Symptom, u64>>,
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

/// The outcomes since the last call, of the routes of services that have had any.
pub(crate) fn take_outcomes(counters: &[Arc<Counters>]) -> BTreeMap<RouteKey, Outcomes> {
    let take = |counters: &Arc<Counters>| {
        let failed = std::mem::take(&mut *counters.failed.lock());
        let outcomes = Outcomes { succeeded: counters.succeeded.swap(0, Relaxed), failed };
        let (service, host, path) = (outcomes != Outcomes::default()).then(|| counters.key.clone())?;
        Some((RouteKey { service: service?, host, path }, outcomes))
    };
    counters.iter().filter_map(take).collect()
}

impl Counters {
    pub(crate) fn count_outcome(&self, failure: Option<Symptom>) {
        match failure {
            Some(symptom) => *self.failed.lock().entry(symptom).or_default() += 1,
            None => _ = self.succeeded.fetch_add(1, Relaxed),
        }
    }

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
