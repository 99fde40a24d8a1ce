//! The resource usage of an instance and its descendants: plain data, and parsers for the kernel's formats. Pure.
//!
//! Every value is optional, because a host may lack controllers and some values exist only in cgroup v2
//! (Documentation/admin-guide/cgroup-v2.rst).

use minicbor::{Decode, Encode};

/// The resource usage of a process tree.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Usage {
    /// Current memory usage in bytes.
    #[n(0)]
    pub memory: Option<u64>,
    /// Whether `memory` is a sum over the processes because no memory controller is available. Shared memory then
    /// counts once per process.
    #[n(1)]
    #[cbor(default)]
    pub memory_is_summed: bool,
    /// Peak memory usage in bytes.
    #[n(2)]
    pub memory_peak: Option<u64>,
    /// The memory limit in bytes.
    #[n(3)]
    pub memory_max: Option<u64>,
    /// The number of OOM kills.
    #[n(4)]
    pub oom_kills: Option<u64>,
    /// Total CPU time in microseconds.
    #[n(5)]
    pub cpu_us: Option<u64>,
    /// Total time throttled by the CPU limit, in microseconds.
    #[n(6)]
    pub throttled_us: Option<u64>,
    /// The number of throttled periods.
    #[n(7)]
    pub throttled_periods: Option<u64>,
    /// The current number of processes and threads.
    #[n(8)]
    pub pids: Option<u64>,
    /// The peak number of processes and threads.
    #[n(9)]
    pub pids_peak: Option<u64>,
    /// The limit on processes and threads.
    #[n(10)]
    pub pids_max: Option<u64>,
    #[n(11)]
    pub cpu_pressure: Option<Pressure>,
    #[n(12)]
    pub memory_pressure: Option<Pressure>,
    #[n(13)]
    pub io_pressure: Option<Pressure>,
}

/// The share of the last ten seconds in which a process tree stalled on a resource, in hundredths of a percent
/// (Documentation/accounting/psi.rst).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Pressure {
    /// At least one task stalled.
    #[n(0)]
    pub some: u32,
    /// All tasks stalled.
    #[n(1)]
    pub full: u32,
}

impl Pressure {
    /// Parses a `*.pressure` file.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let share = |kind: &str| {
            let mut words = text.lines().find_map(|line| line.strip_prefix(kind)?.strip_prefix(' '))?.split(' ');
            let percent: f64 = words.find_map(|word| word.strip_prefix("avg10="))?.parse().ok()?;
            // The kernel reports two decimal places, and never more than 100.
            (0.0..=100.0).contains(&percent).then_some((percent * 100.0).round() as u32)
        };
        // Older kernels have no `full` line for CPU.
        Some(Self { some: share("some")?, full: share("full").unwrap_or(0) })
    }
}

/// The value of `key` in a file of `key number` lines.
pub(crate) fn keyed(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.trim().parse().ok())
}

/// Parses a single number. Returns `None` for `max`, which means unlimited.
pub(crate) fn number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_texts_are_read() {
        let events = "low 0\nhigh 0\nmax 35\noom 1\noom_kill 2\noom_group_kill 1\n";
        assert_eq!((keyed(events, "oom_kill"), keyed(events, "oom")), (Some(2), Some(1)));
        assert_eq!(keyed(events, "oom_"), None);
        assert_eq!((number("4096\n"), number("max\n")), (Some(4096), None));
        let pressure =
            "some avg10=12.34 avg60=1.00 avg300=0.20 total=77\nfull avg10=0.50 avg60=0.00 avg300=0.00 total=1\n";
        assert_eq!(Pressure::parse(pressure), Some(Pressure { some: 1234, full: 50 }));
        let one_line = pressure.lines().next().unwrap();
        assert_eq!(Pressure::parse(one_line), Some(Pressure { some: 1234, full: 0 }));
        assert_eq!(Pressure::parse("some avg10=nan"), None);
        assert_eq!(Pressure::parse(""), None);
    }

    #[test]
    fn usage_of_a_later_version_is_still_read() {
        let usage =
            Usage { memory: Some(1 << 40), pids: Some(3), cpu_pressure: Some(Pressure::default()), ..Usage::default() };
        let bytes = minicbor::to_vec(&usage).unwrap();
        assert_eq!(minicbor::decode::<Usage>(&bytes).unwrap(), usage);
        let mut later = Vec::new();
        minicbor::Encoder::new(&mut later)
            .map(2)
            .unwrap()
            .u8(8)
            .unwrap()
            .u8(3)
            .unwrap()
            .u8(99)
            .unwrap()
            .str("x")
            .unwrap();
        assert_eq!(minicbor::decode::<Usage>(&later).unwrap(), Usage { pids: Some(3), ..Usage::default() });
    }
}
