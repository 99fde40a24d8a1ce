//! Maps limits to control files, for all controllers. Pure.

use narun_core::confinement::{Limits, PIDS_MAX};

use super::hierarchy::{Controller, Version};
use super::{cpu, memory, pids};

/// A control file and the value to write to it.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Setting {
    pub(super) file: &'static str,
    pub(super) value: String,
    /// Whether the limit depends on this setting. Optional settings refine the limit if the kernel supports them.
    pub(super) is_needed: bool,
}

impl Setting {
    pub(super) fn needed(file: &'static str, value: impl ToString) -> Self {
        Self { file, value: value.to_string(), is_needed: true }
    }

    pub(super) fn wished(file: &'static str, value: impl ToString) -> Self {
        Self { is_needed: false, ..Self::needed(file, value) }
    }
}

impl Controller {
    /// The settings for a cgroup of the given version; empty if there is no limit.
    pub(super) fn settings(self, limits: &Limits, version: Version) -> Vec<Setting> {
        match self {
            Self::Memory => memory::settings(limits, version),
            Self::Cpu => cpu::settings(limits, version),
            Self::Pids => pids::settings(limits),
        }
    }

    /// Whether a limit was requested explicitly, so that failing to apply it is an error. The default process limit
    /// does not count as requested.
    pub(super) fn is_asked(self, limits: &Limits) -> bool {
        match self {
            Self::Memory => limits.memory_low > 0 || limits.memory_max > 0,
            Self::Cpu => limits.cpu_millicores > 0,
            Self::Pids => limits.pids_max != PIDS_MAX,
        }
    }
}
