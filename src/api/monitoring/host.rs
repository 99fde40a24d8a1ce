//! The metrics of this node's host. Pure.

use prometheus_client::registry::Registry;

use narun_node::usage::host::HostUsage;

use crate::monitoring::registry::{counter, float, gauge};

pub(super) fn register(registry: &mut Registry, usage: &HostUsage) {
    let one = |value: u64| [(vec![], float(value))];
    let busy = [(vec![], float(usage.busy_ticks) / 100.0)];
    counter(registry, "host_cpu_seconds", "Busy time of all CPUs of the host", busy);
    gauge(registry, "host_memory_bytes", "Memory of the host", one(usage.memory_total));
    gauge(registry, "host_memory_used_bytes", "Memory of the host that cannot be reclaimed", one(usage.memory_used));
    if let Some((size, available)) = usage.disk {
        gauge(registry, "host_disk_bytes", "Size of the data directory's file system", one(size));
        gauge(registry, "host_disk_available_bytes", "Available space of that file system", one(available));
    }
    let loads = ["1", "5", "15"].into_iter().zip(usage.load);
    let loads = loads.map(|(minutes, load)| (vec![("minutes", minutes.to_owned())], f64::from(load) / 100.0));
    gauge(registry, "host_load", "Load average of the host", loads);
}
