//! Formats the resource usage of instances as a table. Pure.

use std::time::Duration;

use serde::Serialize;

use narun_client::wire::{InstanceUsage, Service, ServiceUsage};

use crate::console::escape::one_line;
use crate::console::table::table;
use crate::console::words;
use crate::cron::text::Info;

/// The JSON form of `service info`: the service and its resource usage.
#[derive(Serialize)]
pub(crate) struct Answer<'a> {
    #[serde(flatten)]
    pub(crate) service: &'a Service,
    /// `None` for a schedule, which has no instances.
    pub(crate) usage: Option<&'a ServiceUsage>,
    /// Present only for a schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cron: Option<&'a Info<'a>>,
}

/// The usage section of `service info`. Empty if nothing is running.
pub(crate) fn usage(usage: &ServiceUsage) -> String {
    if usage.instances.is_empty() && usage.silent.is_empty() {
        return String::new();
    }
    let mut out = "\nUsage\n".to_owned();
    out += &table(
        ["  INSTANCE", "NODE", "MEMORY", "PEAK", "CPU", "THROTTLED", "PIDS", "OOM_KILLS", "DISK"],
        usage.instances.iter().map(row),
    );
    if usage.instances.iter().any(|one| one.memory_is_summed) {
        out += "  ~ estimated from the instance's processes; set a memory limit for an exact value\n";
    }
    for silent in &usage.silent {
        out += &format!("  no data from node {}: {}\n", silent.node, one_line(&silent.reason));
    }
    out
}

fn row(one: &InstanceUsage) -> [String; 9] {
    let size = |bytes: Option<u64>| bytes.map(words::size).unwrap_or_default();
    let of_limit = |now: String, max: Option<String>| match max {
        Some(max) if !now.is_empty() => format!("{now} / {max}"),
        _ => now,
    };
    let about = if one.memory_is_summed { "~" } else { "" };
    let memory = one.memory.map(|bytes| format!("{about}{}", words::size(bytes))).unwrap_or_default();
    let number = |number: Option<u64>| number.map(|number| number.to_string()).unwrap_or_default();
    [
        format!("  {}", one.instance),
        one.node.clone(),
        of_limit(memory, one.memory_max.map(words::size)),
        size(one.memory_peak),
        one.cpu_us.map(time).unwrap_or_default(),
        one.throttled_us.map(time).unwrap_or_default(),
        of_limit(number(one.pids), one.pids_max.map(|max| max.to_string())),
        number(one.oom_kills),
        size(one.disk),
    ]
}

/// Formats CPU time. Small values get more precision, to show whether the program has done any work at all.
fn time(micros: u64) -> String {
    let time = Duration::from_micros(micros);
    match time.as_secs() {
        0..10 => format!("{:.2}s", time.as_secs_f64()),
        10..60 => format!("{:.1}s", time.as_secs_f64()),
        _ => words::span(time),
    }
}

#[cfg(test)]
mod tests {
    use narun_client::wire::Silent;

    use super::*;

    fn one(instance: &str) -> InstanceUsage {
        InstanceUsage {
            instance: instance.to_owned(),
            node: "n1".to_owned(),
            run: "cd".repeat(16),
            memory: Some(12 << 20),
            memory_is_summed: false,
            memory_peak: Some(20 << 20),
            memory_max: Some(64 << 20),
            oom_kills: Some(1),
            cpu_us: Some(1_234_567),
            throttled_us: Some(15_000_000),
            throttled_periods: Some(9),
            pids: Some(3),
            pids_peak: Some(5),
            pids_max: Some(4096),
            cpu_pressure: None,
            memory_pressure: None,
            io_pressure: None,
            disk: Some(5 << 20),
        }
    }

    #[test]
    fn the_table_shows_what_is_used_of_what_is_allowed() {
        let bare = InstanceUsage {
            memory_is_summed: true,
            memory_peak: None,
            memory_max: None,
            oom_kills: None,
            throttled_us: None,
            disk: None,
            pids: None,
            ..one("web-1")
        };
        let silent = Silent { node: "n2".to_owned(), reason: "it is down".to_owned() };
        let text = usage(&ServiceUsage { instances: vec![one("web-0"), bare], silent: vec![silent], past: vec![] });
        let lines: Vec<&str> = text.lines().collect();
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>().join(" ");
        assert_eq!(words(lines[2]), "INSTANCE NODE MEMORY PEAK CPU THROTTLED PIDS OOM_KILLS DISK");
        let size = |bytes: u64| super::words::size(bytes);
        let (now, max, peak) = (size(12 << 20), size(64 << 20), size(20 << 20));
        assert_eq!(words(lines[3]), format!("web-0 n1 {now} / {max} {peak} 1.23s 15.0s 3 / 4096 1 {}", size(5 << 20)));
        assert_eq!(words(lines[4]), format!("web-1 n1 ~{now} - 1.23s - - - -"));
        assert!(lines[5].starts_with("  ~ estimated from the instance's processes"), "{text}");
        assert_eq!(lines[6], "  no data from node n2: it is down");
        assert_eq!(usage(&ServiceUsage::default()), "");
    }
}
