//! The Prometheus metrics of the routes that this node's proxy serves. Pure.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use narun_core::traffic::{LATENCY_BOUNDS_MS, RouteStatistics};

use crate::monitoring::registry::{Labels, counter, float, label_value};
use crate::traffic::cause_word;

pub(super) fn register(registry: &mut Registry, routes: Vec<RouteStatistics>) {
    if routes.is_empty() {
        return;
    }
    let with = |route: &RouteStatistics, label| labels(route).into_iter().chain([label]).collect::<Labels>();
    let responses = routes.iter().flat_map(|route| {
        let classes = (1..=5_u8).zip(route.responses);
        classes.map(move |(class, count)| (with(route, ("status", format!("{class}xx"))), float(count)))
    });
    counter(registry, "route_responses", "Responses of this node's proxy, by route and class of status", responses);
    let failures = routes.iter().flat_map(|route| {
        let failures = route.failures.iter();
        failures.map(move |one| (with(route, ("cause", cause_word(one.cause).to_owned())), float(one.count)))
    });
    counter(registry, "route_failures", "Requests that this node's proxy failed, by route and cause", failures);
    registry.register_collector(Box::new(Latencies(routes)));
}

/// The `service` of the API's route is empty, so no token with a scope sees it.
fn labels(route: &RouteStatistics) -> Labels {
    let service = route.service.as_ref().map(ToString::to_string).unwrap_or_default();
    vec![("service", service), ("host", label_value(&route.host)), ("path", label_value(&route.path))]
}

/// Histograms whose buckets the proxy has already filled.
#[derive(Debug)]
struct Latencies(Vec<RouteStatistics>);

impl Collector for Latencies {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Time from a request until the header of its response, by route";
        let mut family = encoder.encode_descriptor("route_latency_seconds", help, None, MetricType::Histogram)?;
        for route in &self.0 {
            // The encoder writes the largest number as `+Inf`.
            let bounds = LATENCY_BOUNDS_MS.iter().map(|bound| f64::from(*bound) / 1e3).chain([f64::MAX]);
            let buckets: Vec<(f64, u64)> = bounds.zip(route.latencies).collect();
            let (labels, sum) = (labels(route), float(route.latency_sum_us) / 1e6);
            let count = route.latencies.iter().sum();
            family.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        Ok(())
    }
}
