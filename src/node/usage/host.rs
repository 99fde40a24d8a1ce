//! The usage of this node's host: CPU, memory, disk and load, now and for each minute of the last hour. Shell.
//!
//! The sources are proc_stat(5), proc_meminfo(5), proc_loadavg(5) and statvfs(3).

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use minicbor::{Decode, Encode};
use nix::sys::statvfs::statvfs;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{MissedTickBehavior, interval};

use narun_sys::clock;

use super::past::{EVERY, KEPT};

/// The shortest span over which CPU usage is measured. The kernel counts in hundredths of a second.
const CPU_SPAN_MIN: Duration = Duration::from_millis(500);

/// What a host uses. Sizes are in bytes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct HostUsage {
    /// The busy share of all CPUs since the previous reading, at most a minute ago, in hundredths of a percent.
    #[n(0)]
    pub cpu: Option<u32>,
    /// The busy time of all CPUs since the host started, in hundredths of a second.
    #[n(1)]
    pub busy_ticks: u64,
    /// Memory that cannot be reclaimed for new programs.
    #[n(2)]
    pub memory_used: u64,
    #[n(3)]
    pub memory_total: u64,
    /// The size of the data directory's file system and the space that is available on it, if they are known.
    #[n(4)]
    pub disk: Option<(u64, u64)>,
    /// The load averages over 1, 5 and 15 minutes, in hundredths.
    #[n(5)]
    pub load: [u32; 3],
    /// Oldest first. Empty unless requested.
    #[n(6)]
    pub past: Vec<HostSample>,
}

/// One minute of a host, in the units of [`HostUsage`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct HostSample {
    /// Minutes since 1970.
    #[n(0)]
    pub minute: u64,
    #[n(1)]
    pub cpu: u32,
    #[n(2)]
    pub memory_used: u64,
    #[n(3)]
    pub load: u32,
}

/// The CPU time of all CPUs since the host started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Ticks {
    busy: u64,
    total: u64,
}

impl Ticks {
    fn read() -> Self {
        Self::parse(&read("/proc/stat")).unwrap_or_default()
    }

    /// The guest times after the eighth column are already part of the first two.
    fn parse(stat: &str) -> Option<Self> {
        let words = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace().take(8);
        let times: Vec<u64> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        let (total, idle) = (times.iter().sum::<u64>(), times.get(3)? + times.get(4)?);
        Some(Self { busy: total - idle, total })
    }

    /// The busy share since `earlier`. The kernel's count of waiting time can decrease.
    fn share_since(self, earlier: Self) -> Option<u32> {
        let (busy, total) = (self.busy.saturating_sub(earlier.busy), self.total.saturating_sub(earlier.total));
        u32::try_from((busy.min(total) * 10_000).checked_div(total)?).ok()
    }
}

/// Reads a host's usage. Cheap to clone.
#[derive(Clone, Debug)]
pub struct HostMeter(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    data_dir: PathBuf,
    /// The start of the current span, and the result of the one before.
    span: (Instant, Ticks),
    cpu: Option<u32>,
    past: VecDeque<HostSample>,
}

impl HostMeter {
    pub fn new(data_dir: PathBuf) -> Self {
        let state = State { data_dir, span: (Instant::now(), Ticks::read()), cpu: None, past: VecDeque::new() };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Takes a sample every minute while the node runs.
    pub async fn run(self) {
        let (mut minutes, mut before) = (interval(EVERY), Ticks::read());
        minutes.set_missed_tick_behavior(MissedTickBehavior::Delay);
        minutes.tick().await;
        loop {
            minutes.tick().await;
            let ticks = Ticks::read();
            let HostUsage { memory_used, load, .. } = self.without_disk(ticks);
            let cpu = ticks.share_since(std::mem::replace(&mut before, ticks)).unwrap_or_default();
            let past = &mut self.state().past;
            if past.len() == KEPT {
                past.pop_front();
            }
            past.push_back(HostSample { minute: clock::now().0 / 60_000, cpu, memory_used, load: load[0] });
        }
    }

    pub fn read(&self, with_past: bool) -> HostUsage {
        let data_dir = self.state().data_dir.clone();
        let found = statvfs(&data_dir).ok();
        let disk = found.map(|it| (it.blocks() * it.fragment_size(), it.blocks_available() * it.fragment_size()));
        let past = if with_past { self.state().past.iter().copied().collect() } else { Vec::new() };
        HostUsage { disk, past, ..self.without_disk(Ticks::read()) }
    }

    fn without_disk(&self, ticks: Ticks) -> HostUsage {
        let (memory_used, memory_total) = memory(&read("/proc/meminfo")).unwrap_or_default();
        let load = load(&read("/proc/loadavg"));
        let mut state = self.state();
        let share = ticks.share_since(state.span.1);
        if state.span.0.elapsed() >= CPU_SPAN_MIN {
            (state.span, state.cpu) = ((Instant::now(), ticks), share);
        }
        HostUsage {
            cpu: state.cpu.or(share),
            busy_ticks: ticks.busy,
            memory_used,
            memory_total,
            load,
            ..HostUsage::default()
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

fn read(path: &str) -> String {
    narun_exec::proc::read(path).unwrap_or_default()
}

/// The used and the total memory.
fn memory(meminfo: &str) -> Option<(u64, u64)> {
    let bytes = |key: &str| {
        let value = meminfo.lines().find_map(|line| line.strip_prefix(key))?;
        value.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1_024)
    };
    let total = bytes("MemTotal:")?;
    Some((total.saturating_sub(bytes("MemAvailable:")?), total))
}

fn load(loadavg: &str) -> [u32; 3] {
    let mut averages = loadavg.split(' ').map(|word| word.parse::<f64>().unwrap_or_default());
    [(); 3].map(|()| (averages.next().unwrap_or_default() * 100.0).round() as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_texts_are_read() {
        let earlier = Ticks::parse("cpu  100 0 50 800 50 0 0 0 30 0\ncpu0 1 2 3 4 5\n").unwrap();
        let later = Ticks::parse("cpu  150 0 70 1080 70 0 5 25 80 0\n").unwrap();
        assert_eq!((later.share_since(earlier), later.share_since(later)), (Some(2_500), None));
        let meminfo = "MemTotal:        8 kB\nMemFree:         1 kB\nMemAvailable:    6 kB\n";
        assert_eq!(memory(meminfo), Some((2_048, 8_192)));
        assert_eq!((load("0.29 1.50 12.00 2/345 6789\n"), load("")), ([29, 150, 1_200], [0; 3]));
    }
}
