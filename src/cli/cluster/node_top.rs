//! `narun node top`: the current usage of the hosts. Wiring, plus pure text formatting.

use std::time::Duration;

use clap::{Args, ValueEnum};

use narun_client::wire::operations::{Host, HostUsage};

use crate::connection::Connection;
use crate::console::failure::Failure;
use crate::console::output::Output;
use crate::console::table::table;
use crate::console::words;

/// The time between two readings, over which CPU usage is measured.
const EVERY: Duration = Duration::from_secs(1);

/// Show the CPU, memory, disk and load of each node's host
///
/// Columns: NAME CPU MEMORY MEMORY% DISK DISK% LOAD ERROR. CPU is the busy share of all CPUs during one second. The
/// disk is the file system of the data directory. The load is averaged over 1, 5 and 15 minutes. JSON keys: node,
/// error, usage (cpu_percent, memory_used_bytes, memory_bytes, disk_used_bytes, disk_bytes, load).
#[derive(Args, Debug)]
#[command(after_long_help = "Example:\n  narun node top\n  narun node top --sort memory --follow")]
pub(crate) struct Top {
    /// Show only this node
    node: Option<String>,
    /// Column to sort by; the highest usage comes first
    #[arg(long, value_enum, default_value_t = Order::Name)]
    sort: Order,
    /// Print a new table, or a line of JSON, every second
    #[arg(short, long)]
    follow: bool,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum Order {
    Name,
    Cpu,
    Memory,
    Disk,
    Load,
}

impl Top {
    pub(crate) async fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        let client = connection.client()?;
        // The first reading starts the span.
        client.hosts(self.node.as_deref()).await?;
        loop {
            tokio::time::sleep(EVERY).await;
            let mut hosts = client.hosts(self.node.as_deref()).await?;
            let figure = |host: &Host| host.usage.as_ref().and_then(|usage| self.sort.figure(usage)).unwrap_or(-1.0);
            hosts.sort_by(|one, other| figure(other).total_cmp(&figure(one)));
            match (self.follow, output.json) {
                (false, _) => return output.answer(&hosts, || top_text(&hosts)),
                (true, true) => output.line(&hosts)?,
                (true, false) => output.answer(&hosts, || top_text(&hosts) + "\n")?,
            }
            output.flush()?;
        }
    }
}

impl Order {
    fn figure(self, usage: &HostUsage) -> Option<f64> {
        let share = |used: u64, total: u64| (total > 0).then(|| used as f64 * 100.0 / total as f64);
        match self {
            Self::Name => None,
            Self::Cpu => usage.cpu_percent,
            Self::Memory => share(usage.memory_used_bytes, usage.memory_bytes),
            Self::Disk => share(usage.disk_used_bytes?, usage.disk_bytes?),
            Self::Load => Some(usage.load[0]),
        }
    }
}

/// The CPU, memory and disk in percent, and the load over one minute. Empty where they are unknown.
pub(super) fn glance(usage: Option<&HostUsage>) -> [String; 4] {
    let figure = |order: Order| usage.and_then(|usage| order.figure(usage));
    let percent = |order| figure(order).map_or_else(String::new, |percent| format!("{percent:.0}%"));
    let load = figure(Order::Load).map_or_else(String::new, |load| format!("{load:.2}"));
    [percent(Order::Cpu), percent(Order::Memory), percent(Order::Disk), load]
}

fn top_text(hosts: &[Host]) -> String {
    let part = |used, total| format!("{}/{}", words::size(used), words::size(total)).replace(' ', "");
    let row = |Host { node, usage, error }: &Host| {
        let usage = usage.as_ref();
        let [cpu, memory_percent, disk_percent, _] = glance(usage);
        let memory = usage.map(|it| part(it.memory_used_bytes, it.memory_bytes)).unwrap_or_default();
        let disk = usage.and_then(|it| Some(part(it.disk_used_bytes?, it.disk_bytes?))).unwrap_or_default();
        let load = usage.map(|it| it.load.map(|load| format!("{load:.2}")).join(",")).unwrap_or_default();
        [node.clone(), cpu, memory, memory_percent, disk, disk_percent, load, error.clone().unwrap_or_default()]
    };
    table(["NAME", "CPU", "MEMORY", "MEMORY%", "DISK", "DISK%", "LOAD", "ERROR"], hosts.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_node_has_a_reason_instead_of_figures() {
        let usage = HostUsage {
            cpu_percent: Some(12.4),
            memory_used_bytes: 2 << 30,
            memory_bytes: 8 << 30,
            load: [0.5, 0.25, 0.0],
            ..HostUsage::default()
        };
        let hosts = [
            Host { node: "n1".into(), usage: Some(usage), error: None },
            Host { node: "n2".into(), usage: None, error: Some("it is down".into()) },
        ];
        let expected = "\
NAME  CPU  MEMORY         MEMORY%  DISK  DISK%  LOAD            ERROR
n1    12%  2.0GiB/8.0GiB  25%      -     -      0.50,0.25,0.00  -
n2    -    -              -        -     -      -               it is down
";
        assert_eq!(top_text(&hosts), expected);
    }
}
