//! Reads a run's resource usage from its cgroups. Shell.
//!
//! The files are world-readable, so the node reads them without involving the keeper. A run's cgroups are those of its
//! first process, as reported by the kernel, provided they have the run's name. What no cgroup accounts for is summed
//! over the run's processes.

use std::cell::OnceCell;
use std::path::{Path, PathBuf};

use narun_core::ids::{InstanceId, RunId};

use super::files::read;
use super::hierarchy::{Controller, Hierarchies, Hierarchy, Version, path_in_hierarchy, path_of_controller};
use super::{cpu, is_base_name, memory, pids, run_name, sweep};
use crate::tree_usage::{Processes, RESIDENT, RESIDENT_PEAK, memory};
use crate::usage::{Pressure, Usage};

/// A reusable reader for this host's cgroups.
#[derive(Debug)]
pub struct Reader {
    hierarchies: Option<Hierarchies>,
    /// Read when the first run without a cgroup needs them.
    processes: OnceCell<Processes>,
}

impl Reader {
    /// Discovers the mounted hierarchies.
    pub fn discover() -> Self {
        Self { hierarchies: super::hierarchies().ok(), processes: OnceCell::new() }
    }

    /// The usage of the run whose first process is `pid`. Returns `None` if that process has exited.
    pub fn usage(&self, pid: u32, instance: &InstanceId, run: &RunId) -> Option<Usage> {
        self.of_cgroups(pid, instance, run).or_else(|| self.processes.get_or_init(Processes::read).usage(pid))
    }

    /// `None` if the process is not in the run's cgroup.
    fn of_cgroups(&self, pid: u32, instance: &InstanceId, run: &RunId) -> Option<Usage> {
        let hierarchies = self.hierarchies.as_ref()?;
        let groups = crate::proc::read(format!("/proc/{pid}/cgroup")).ok()?;
        let name = run_name(instance, run);
        let folder = |hierarchy: Option<&Hierarchy>, path: Option<&str>| hierarchy?.folder(run_group(path?, &name)?);
        let unified = folder(hierarchies.unified.as_ref(), path_in_hierarchy(&groups))?;
        let of = |controller: Controller| -> Option<(Version, PathBuf)> {
            match hierarchies.legacy(controller) {
                None => Some((Version::Two, unified.clone())),
                legacy => Some((Version::One, folder(legacy, path_of_controller(&groups, controller.name()))?)),
            }
        };
        let mut usage = Usage::default();
        if let Some((version, group)) = of(Controller::Memory) {
            memory::usage(&group, version, &mut usage);
        }
        if let Some((version, group)) = of(Controller::Cpu) {
            cpu::usage(&group, version, &mut usage);
        }
        if let Some((_, group)) = of(Controller::Pids) {
            pids::usage(&group, &mut usage);
        }
        cpu::time(&unified, &mut usage);
        if usage.memory.is_none() {
            usage.memory = Some(sweep::sum(&unified, |pid| memory(pid, RESIDENT)));
            usage.memory_peak = Some(sweep::sum(&unified, |pid| memory(pid, RESIDENT_PEAK)));
            usage.memory_is_summed = true;
        }
        let pressure = |file: &str| Pressure::parse(&read(&unified.join(file))?);
        usage.cpu_pressure = pressure("cpu.pressure");
        usage.memory_pressure = pressure("memory.pressure");
        usage.io_pressure = pressure("io.pressure");
        Some(usage)
    }
}

/// The path of the run's cgroup, given the path of that cgroup or of a descendant.
fn run_group<'a>(path: &'a str, name: &str) -> Option<&'a str> {
    let mut above = Path::new(path).ancestors();
    let group = above.find(|group| group.file_name().is_some_and(|last| last == name))?;
    let base = group.parent()?.file_name()?.to_str()?;
    is_base_name(base).then(|| group.to_str())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_group_of_the_run_is_read() {
        let group = "/system.slice/narun-0123456789abcdef/web-0-aabbccdd";
        assert_eq!(run_group(group, "web-0-aabbccdd"), Some(group));
        assert_eq!(run_group(&format!("{group}/inner/most"), "web-0-aabbccdd"), Some(group));
        assert_eq!(run_group(group, "web-0-aabbccee"), None);
        assert_eq!(run_group("/elsewhere/web-0-aabbccdd", "web-0-aabbccdd"), None);
        assert_eq!(run_group("/", "web-0-aabbccdd"), None);
    }
}
