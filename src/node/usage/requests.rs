//! The requests that this node's proxy has served for each service, by minute, for the last hour. Pure.
//!
//! The figures come from the counters that the node polls anyway, so serving a request costs nothing more. They are
//! kept in memory, and a restart of the node loses them.

use std::collections::{BTreeMap, VecDeque};

use narun_core::ids::ServiceName;
use narun_core::traffic::RouteStatistics;

use super::past::KEPT;

/// The requests for a service's routes in one minute.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Minute {
    /// Minutes since 1970.
    #[n(0)]
    pub minute: u64,
    #[n(1)]
    pub requests: u64,
    /// Responses with status 5xx.
    #[n(2)]
    pub errors: u64,
    #[n(3)]
    pub latency_sum_us: u64,
}

impl Minute {
    fn totals(route: &RouteStatistics) -> Self {
        let requests = route.responses.iter().fold(0, |sum: u64, count| sum.saturating_add(*count));
        Self { minute: 0, requests, errors: route.responses[4], latency_sum_us: route.latency_sum_us }
    }

    fn add(&mut self, other: &Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.errors = self.errors.saturating_add(other.errors);
        self.latency_sum_us = self.latency_sum_us.saturating_add(other.latency_sum_us);
    }

    /// The growth since `before`. A proxy that has crashed counts from zero again.
    fn since(self, before: &Self) -> Self {
        let growth = || {
            Some(Self {
                minute: 0,
                requests: self.requests.checked_sub(before.requests)?,
                errors: self.errors.checked_sub(before.errors)?,
                latency_sum_us: self.latency_sum_us.checked_sub(before.latency_sum_us)?,
            })
        };
        growth().unwrap_or(self)
    }
}

/// The last totals of one run of the proxy, by service, host and path. `None` before its first report.
#[derive(Debug, Default)]
pub(crate) struct Totals(Option<BTreeMap<(ServiceName, String, String), Minute>>);

/// The minutes that have had requests, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Hour(BTreeMap<ServiceName, VecDeque<Minute>>);

impl Hour {
    /// Counts what a run has served since its last report. Its first report may cover days, and is not counted.
    pub(crate) fn count(&mut self, minute: u64, last: &mut Totals, report: Vec<RouteStatistics>) {
        let totals = |route: RouteStatistics| {
            let totals = Minute::totals(&route);
            Some(((route.service?, route.host, route.path), totals))
        };
        let now: BTreeMap<_, _> = report.into_iter().filter_map(totals).collect();
        for ((key, totals), before) in now.iter().zip(last.0.iter().cycle()) {
            let growth = before.get(key).map_or(*totals, |before| totals.since(before));
            if growth.requests > 0 {
                let minutes = self.0.entry(key.0.clone()).or_default();
                // The clock may have been set back.
                minutes.retain(|one| one.minute <= minute);
                match minutes.back_mut().filter(|last| last.minute == minute) {
                    Some(last) => last.add(&growth),
                    None => minutes.push_back(Minute { minute, ..growth }),
                }
            }
        }
        last.0 = Some(now);
        self.0.retain(|_, minutes| {
            while minutes.pop_front_if(|first| first.minute + KEPT as u64 <= minute).is_some() {}
            !minutes.is_empty()
        });
    }

    pub(crate) fn of(&self, service: &ServiceName) -> Vec<Minute> {
        self.0.get(service).into_iter().flatten().copied().collect()
    }
}

/// Sums the minutes of several nodes.
pub(super) fn merged(all: Vec<Minute>) -> Vec<Minute> {
    let mut minutes = BTreeMap::new();
    for one in all {
        minutes.entry(one.minute).or_insert(Minute { minute: one.minute, ..Minute::default() }).add(&one);
    }
    minutes.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_request_counts_once_in_its_minute() {
        let web = ServiceName::new("web").unwrap();
        let route = |host: &str, good, bad| RouteStatistics {
            service: Some(web.clone()),
            host: host.to_owned(),
            responses: [0, good, 0, 0, bad],
            latency_sum_us: 10 * (good + bad),
            ..RouteStatistics::default()
        };
        let (mut hour, mut old, mut new) = (Hour::default(), Totals::default(), Totals::default());
        hour.count(1, &mut old, vec![route("a", 1_000, 9)]);
        hour.count(1, &mut old, vec![route("a", 1_002, 10), route("b", 4, 0)]);
        // A second proxy starts, and then crashes.
        for report in [vec![], vec![route("a", 5, 0)], vec![route("a", 1, 0)]] {
            hour.count(3, &mut new, report);
        }
        hour.count(3, &mut old, vec![route("a", 1_003, 10)]);
        let seen = |hour: &Hour| -> Vec<_> {
            hour.of(&web).iter().map(|it| (it.minute, it.requests, it.errors, it.latency_sum_us)).collect()
        };
        assert_eq!(seen(&hour), [(1, 7, 1, 70), (3, 7, 0, 70)]);
        assert_eq!(merged([hour.of(&web), hour.of(&web)].concat())[0].requests, 14);
        hour.count(61, &mut old, Vec::new());
        assert_eq!(seen(&hour), [(3, 7, 0, 70)]);
    }
}
