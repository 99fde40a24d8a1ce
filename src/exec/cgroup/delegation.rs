//! Enables v2 controllers for the cgroups of instances. Shell.
//!
//! A cgroup has a controller's files only if its parent lists the controller in `cgroup.subtree_control`. That requires
//! the parent to contain no processes, unless it is the root (Documentation/admin-guide/cgroup-v2.rst, "no internal
//! process constraint"). If the keeper's initial cgroup contains only narun processes, they are moved into a leaf,
//! [`LEAF_NAME`]. Other processes are never moved; the base cgroup is created elsewhere instead ([`places`]).

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd;

use narun_core::shell_error::ShellError;
use narun_core::{permanent, temporary};
use narun_sys::cause::why;

use super::error::GroupError;
use super::files::{make, make_all, read, remove_tree, write};
use super::group::members;
use super::hierarchy::{Controller, Hierarchy};

/// The leaf cgroup for nodes and keepers, shared by all nodes in the same parent. Instances are never in it: their base
/// cgroups have other names.
pub(super) const LEAF_NAME: &str = "narun.node";

/// The number of attempts to empty a cgroup. A process may fork while it is moved, and the next attempt finds its
/// child. narun's processes fork only a few times.
const EMPTYING_ROUNDS_MAX: usize = 8;

/// The hint for a missing controller.
const HINT: &str = "with systemd, `Delegate=yes` and `DelegateSubgroup=narun.node` delegate a cgroup to narun";

/// A v2 base cgroup.
#[derive(Debug)]
pub(super) struct Delegated {
    pub(super) base: PathBuf,
    /// The controllers that could not be enabled, with the reasons.
    pub(super) lacking: BTreeMap<Controller, String>,
}

/// Creates the base cgroup `name` in the first of [`places`] that offers all wanted controllers, or else in the one
/// that offers the most. Fails if it cannot be created anywhere.
pub(super) fn make_base(unified: &Hierarchy, name: &str, wanted: &[Controller]) -> Result<Delegated, GroupError> {
    let mut best: Result<Delegated, GroupError> = Err(GroupError::NotMounted);
    for place in places(unified) {
        let made = make_beneath(&place, &[&place], name, wanted);
        let is_better = match (&made, &best) {
            (Ok(made), Ok(best)) => made.lacking.len() < best.lacking.len(),
            (Ok(_), Err(_)) | (Err(_), Err(GroupError::NotMounted)) => true,
            (Err(_), _) => false,
        };
        let worse = if is_better { std::mem::replace(&mut best, made) } else { made };
        if let Ok(worse) = worse {
            remove_tree(&worse.base)?;
        }
        if best.as_ref().is_ok_and(|best| best.lacking.is_empty()) {
            break;
        }
    }
    best
}

/// The candidate parents for a base cgroup, best first: the slice of narun's service, the cgroup that narun was started
/// in, the root.
pub(super) fn places(unified: &Hierarchy) -> Vec<PathBuf> {
    let own = unified.own_folder();
    let mut places: Vec<PathBuf> = slice_of_service(&own).into_iter().collect();
    places.extend([home(&own), unified.top().to_owned()]);
    places.dedup();
    places
}

/// The slice of the systemd service that owns this cgroup. Without `DelegateSubgroup` (systemd 254 and later), systemd
/// starts processes directly in the service's cgroup. That fails once the cgroup has controllers enabled for its
/// children, so a node could not restart while its instances run. A slice contains no processes, and has the
/// controllers requested by `Delegate=yes`.
fn slice_of_service(own: &Path) -> Option<PathBuf> {
    let slice = own.parent()?;
    let is = |path: &Path, kind: &str| path.extension().is_some_and(|found| found == kind);
    (is(own, "service") && is(slice, "slice")).then(|| slice.to_owned())
}

/// Creates the base cgroup `name` under the parent named by a specification, along with any missing ancestors. Also
/// returns the ancestors that it created.
pub(super) fn make_base_in(
    unified: &Hierarchy,
    parent: &Path,
    name: &str,
    wanted: &[Controller],
) -> Result<(Delegated, Vec<PathBuf>), GroupError> {
    let made = make_all(parent)?;
    let mut way: Vec<&Path> = parent.ancestors().take_while(|path| path.starts_with(unified.top())).collect();
    way.reverse();
    Ok((make_beneath(parent, &way, name, wanted)?, made))
}

/// The cgroup that narun was started in, ignoring the leaf that narun created itself.
pub(super) fn home(own: &Path) -> PathBuf {
    match own.parent() {
        Some(parent) if own.ends_with(LEAF_NAME) => parent.to_owned(),
        _ => own.to_owned(),
    }
}

/// Creates `parent/name` and enables the controllers along `way`, which ends with the parent.
fn make_beneath(parent: &Path, way: &[&Path], name: &str, wanted: &[Controller]) -> Result<Delegated, GroupError> {
    let base = parent.join(name);
    make(&base)?;
    let mut lacking = BTreeMap::new();
    for controller in wanted {
        let handed = way.iter().copied().chain([base.as_path()]).try_for_each(|group| hand_down(group, *controller));
        if let Err(reason) = handed {
            lacking.insert(*controller, reason.to_string());
        }
    }
    Ok(Delegated { base, lacking })
}

/// Enables a controller for the children of `group`, or returns the reason why that is impossible.
fn hand_down(group: &Path, controller: Controller) -> Result<(), ShellError> {
    let (file, name) = (group.join("cgroup.subtree_control"), controller.name());
    let lists = |file: &Path| read(file).is_some_and(|text| text.split_whitespace().any(|word| word == name));
    if lists(&file) {
        return Ok(());
    }
    if !lists(&group.join("cgroup.controllers")) {
        return Err(permanent!("the cgroup `{}` does not have the controller `{name}`; {HINT}", group.display()));
    }
    // The kernel would not refuse: it accepts `cpu` and `pids` for a cgroup with processes and makes it a threaded
    // root, whose children cannot hold processes.
    if !is_root(group) {
        empty(group)?;
    }
    write(&file, &format!("+{name}"))
        .map_err(|cause| permanent!("cannot write `+{name}` to `{}`: {}; {HINT}", file.display(), why(&cause)))
}

/// Whether a cgroup is the hierarchy's root, the only one without `cgroup.type`. In a container, the topmost visible
/// cgroup may not be the root.
fn is_root(group: &Path) -> bool {
    !group.join("cgroup.type").exists()
}

/// Moves narun's processes from a cgroup into its leaf, provided the cgroup contains no other processes.
fn empty(group: &Path) -> Result<(), ShellError> {
    let leaf = group.join(LEAF_NAME);
    for _ in 0..EMPTYING_ROUNDS_MAX {
        let members = members(group);
        if members.is_empty() {
            return Ok(());
        }
        if let Some(outsider) = members.iter().find(|pid| !is_narun(**pid)) {
            let name = read(Path::new(&format!("/proc/{outsider}/comm"))).unwrap_or_default();
            return Err(temporary!(
                "the cgroup `{}` contains processes that are not narun's, such as {outsider} (`{}`), so its children cannot \
                 have controllers; {HINT}",
                group.display(),
                name.trim_end(),
            ));
        }
        make(&leaf).map_err(ShellError::temporary)?;
        for pid in members {
            match write(&leaf.join("cgroup.procs"), &pid.to_string()) {
                // The process has already exited.
                Err(cause) if cause.raw_os_error() == Some(libc::ESRCH) => {}
                moved => moved.map_err(|cause| {
                    temporary!("cannot move process {pid} into the cgroup `{}`: {}", leaf.display(), why(&cause))
                })?,
            }
        }
    }
    Err(temporary!("cannot empty the cgroup `{}`: its processes keep forking", group.display()))
}

/// Whether a process is a node or a keeper: this process, its parent, or another process with the same executable.
fn is_narun(pid: i32) -> bool {
    let program = |who: &str| fs::metadata(format!("/proc/{who}/exe")).map(|file| (file.dev(), file.ino()));
    let same = || Ok::<_, std::io::Error>(program(&pid.to_string())? == program("self")?);
    pid == unistd::getpid().as_raw() || pid == unistd::getppid().as_raw() || same().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leaf_is_not_home() {
        assert_eq!(
            home(Path::new("/sys/fs/cgroup/system.slice/narun.service/narun.node")),
            Path::new("/sys/fs/cgroup/system.slice/narun.service")
        );
        assert_eq!(home(Path::new("/sys/fs/cgroup")), Path::new("/sys/fs/cgroup"));
    }

    #[test]
    fn a_service_without_a_subgroup_has_its_instances_beside_it() {
        let slice = |own: &str| slice_of_service(Path::new(own));
        let system = Path::new("/sys/fs/cgroup/system.slice");
        assert_eq!(slice("/sys/fs/cgroup/system.slice/narun.service").as_deref(), Some(system));
        assert_eq!(slice("/sys/fs/cgroup/system.slice/narun.service/narun.node"), None);
        assert_eq!(slice("/sys/fs/cgroup/user.slice/session-1.scope"), None);
        assert_eq!(slice("/sys/fs/cgroup/narun.service"), None);
        assert_eq!(slice("/sys/fs/cgroup"), None);
    }

    #[test]
    fn a_controller_that_a_group_lacks_is_named_with_the_group() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("cgroup.controllers"), "cpu pids\n").unwrap();
        fs::write(dir.path().join("cgroup.subtree_control"), "pids\n").unwrap();
        assert_eq!(hand_down(dir.path(), Controller::Pids), Ok(()));
        let reason = hand_down(dir.path(), Controller::Memory).unwrap_err();
        let path = dir.path().display();
        assert_eq!(reason.to_string(), format!("the cgroup `{path}` does not have the controller `memory`; {HINT}"));
        hand_down(dir.path(), Controller::Cpu).unwrap();
        let asked = fs::read_to_string(dir.path().join("cgroup.subtree_control")).unwrap();
        assert!(asked.starts_with("+cpu"), "{asked}");
    }

    #[test]
    fn nobody_elses_processes_are_moved() {
        let dir = tempfile::tempdir().unwrap();
        let mut outsider = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        let (own, other) = (std::process::id(), outsider.id());
        fs::write(dir.path().join("cgroup.procs"), format!("{own}\n{other}\n")).unwrap();
        let emptied = empty(dir.path());
        outsider.kill().and_then(|()| outsider.wait()).unwrap();
        let reason = emptied.unwrap_err();
        assert!(reason.to_string().contains(&format!("are not narun's, such as {other} (")), "{reason}");
        assert!(!dir.path().join(LEAF_NAME).exists());
    }
}
