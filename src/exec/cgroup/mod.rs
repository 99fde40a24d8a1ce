//! Cgroups, which keep an instance's descendants from escaping and enforce its resource limits. Shell.
//!
//! Each instance has one cgroup in the v2 hierarchy, which tracks its processes (membership, `cgroup.kill`,
//! `cgroup.events`, CPU time, pressure). This works wherever a cgroup2 file system is mounted, even without
//! controllers. Limits are set there too if v2 has the controller. If a v1 hierarchy has the controller, as on hybrid
//! hosts, the limit is set in a v1 cgroup of the same name, which is created only when needed.
//!
//! All cgroups of one data directory are under a base cgroup, `narun-<hash of the directory>`. Its parent is the
//! keeper's initial cgroup, or the specification's `cgroupParent`. The rules come from the kernel's
//! Documentation/admin-guide/cgroup-v2.rst and cgroup-v1/.
//!
//! Without I/O: `hierarchy` finds the mounts; `setting`, `memory`, `cpu` and `pids` map limits to control files.
//! Shells: `delegation` enables controllers, `base` and `group` create cgroups, `above` manages memory protection in
//! ancestors, `reading` reports usage, and `sweep` cleans up.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use data_encoding::HEXLOWER;

use narun_core::ids::{InstanceId, RunId};

mod above;
mod base;
mod cpu;
mod delegation;
mod error;
mod files;
mod group;
mod hierarchy;
mod memory;
mod pids;
mod reading;
mod setting;
mod sweep;

pub(crate) use base::{BaseGroup, without_groups};
pub(crate) use error::GroupError;
pub(crate) use group::Group;
use hierarchy::Hierarchies;
pub(crate) use hierarchy::path_in_hierarchy;
pub use reading::Reader;
pub(crate) use sweep::{await_saving_steps, sweep};

/// The file in which the keeper records its base cgroups, for cleanup after it dies.
const RECORD_NAME: &str = "keeper.cgroup";

/// The prefix of every base cgroup's name. Sixteen hexadecimal digits follow.
const BASE_PREFIX: &str = "narun-";

/// How long to wait for a killed cgroup to become empty. Only a process that is stuck in the kernel takes more than
/// milliseconds, and waiting longer would not help.
const SWEEP_WAIT_MAX: Duration = Duration::from_secs(5);

/// The polling interval of a sweep.
const SWEEP_INTERVAL: Duration = Duration::from_millis(5);

/// The base cgroup's name, which is the same for every path to this directory.
fn base_name(data_dir: &Path) -> String {
    let path = fs::canonicalize(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    format!("{BASE_PREFIX}{}", HEXLOWER.encode(&blake3::hash(path.as_os_str().as_encoded_bytes()).as_bytes()[..8]))
}

/// Whether `name` has the form of a base cgroup's name.
fn is_base_name(name: &str) -> bool {
    let digits = name.strip_prefix(BASE_PREFIX);
    digits.is_some_and(|digits| digits.len() == 16 && digits.bytes().all(|b| b.is_ascii_hexdigit()))
}

/// The name of a run's cgroup.
fn run_name(instance: &InstanceId, run: &RunId) -> String {
    format!("{instance}-{}", HEXLOWER.encode(&run.0[..4]))
}

/// The hierarchies as this process sees them.
fn hierarchies() -> Result<Hierarchies, GroupError> {
    let read =
        |path: &str| crate::proc::read(path).map_err(|cause| GroupError::Read { path: PathBuf::from(path), cause });
    Ok(Hierarchies::parse(&read("/proc/self/cgroup")?, &read("/proc/self/mountinfo")?))
}

/// Whether the cgroup path `theirs` (as in /proc/PID/cgroup) belongs to an instance, as seen by a process in the cgroup
/// `ours`. Common ancestors are ignored, because this narun may itself run as an instance.
pub(crate) fn in_instance(ours: &str, theirs: &str) -> bool {
    // Nodes and keepers may be in a leaf of their delegated cgroup.
    let home = delegation::home(Path::new(ours));
    let beneath = Path::new(theirs).strip_prefix(&home).unwrap_or(Path::new(theirs));
    beneath.iter().any(|name| name.to_str().is_some_and(is_base_name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_inside_an_instance_is_recognized() {
        let base = "/narun-0123456789abcdef";
        assert!(in_instance("/", &format!("{base}/web-0-aabbccdd")));
        assert!(in_instance(
            "/system.slice/narun.service",
            &format!("/system.slice/narun.service{base}/web-0-aabbccdd")
        ));
        assert!(in_instance("/other", &format!("{base}/web-0-aabbccdd")));
        assert!(in_instance("/other", &format!("/batch/low{base}/web-0-aabbccdd")), "beneath a parent that was named");
        assert!(!in_instance("/", "/user.slice"));
        assert!(!in_instance("/", "/narun-demo/x"));
        // A narun that runs as an instance still accepts its own clients.
        let nested = format!("{base}/web-0-aabbccdd");
        assert!(!in_instance(&nested, &nested));
        assert!(in_instance(&nested, &format!("{nested}{base}/x")));
    }

    #[test]
    fn nodes_and_keepers_in_their_leaf_are_no_instances() {
        let (home, base) = ("/system.slice/narun.service", "narun-0123456789abcdef");
        let leaf = format!("{home}/narun.node");
        assert!(!in_instance(&leaf, &leaf));
        assert!(!in_instance("/", "/narun.node"));
        assert!(!in_instance("/user.slice", &leaf));
        assert!(in_instance(&leaf, &format!("{home}/{base}/web-0-aabbccdd")));
        // This also holds when narun runs as an instance.
        let nested = format!("/{base}/web-0-aabbccdd");
        assert!(!in_instance(&format!("{nested}/narun.node"), &nested));
        assert!(in_instance(&format!("{nested}/narun.node"), &format!("{nested}/{base}/x-0-00000000")));
    }
}
