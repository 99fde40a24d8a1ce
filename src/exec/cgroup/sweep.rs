//! Cleans up after a killed keeper: its cgroups in all hierarchies, and the record that lists them. Shell.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::unistd::{Pid, getpgid};

use narun_workflow::{SAVED_WITHIN, SAVING_NAME};

use super::error::GroupError;
use super::files::{children, remove_tree, write};
use super::group::{is_unified, members, populated};
use super::hierarchy::Controller;
use super::{RECORD_NAME, SWEEP_INTERVAL, SWEEP_WAIT_MAX, base_name, delegation, hierarchies};
use crate::pidfd::PidFd;

/// The maximum depth of the search for processes under a cgroup; deeper than any realistic nesting.
const DEPTH_MAX: usize = 16;

/// How many processes share one reading of their cgroup's members. Each takes a file descriptor meanwhile. With one
/// reading per process, signalling 4,000 processes blocks the keeper for many seconds.
const SIGNALLED_AT_ONCE: usize = 128;

/// The polling interval while steps save their states. Each poll reads all cgroups of the keeper.
const SAVING_CHECKED_EVERY: Duration = Duration::from_millis(50);

/// The file in which a keeper lists its base cgroups, one per line, for cleanup after it dies. The kernel forbids
/// newlines in cgroup names.
#[derive(Debug)]
pub(super) struct Record {
    path: PathBuf,
    folders: BTreeSet<PathBuf>,
}

impl Record {
    /// Creates an empty record for this data directory.
    pub(super) fn new(data_dir: &Path) -> Self {
        Self { path: data_dir.join(RECORD_NAME), folders: BTreeSet::new() }
    }

    /// Adds cgroups to the record and writes it.
    pub(super) fn add<'a>(&mut self, folders: impl Iterator<Item = &'a Path>) -> Result<(), GroupError> {
        let before = self.folders.len();
        self.folders.extend(folders.map(Path::to_owned));
        if self.folders.len() == before {
            return Ok(());
        }
        let lines: Vec<&[u8]> = self.folders.iter().map(|folder| folder.as_os_str().as_bytes()).collect();
        fs::write(&self.path, lines.join(&b"\n"[..]))
            .map_err(|cause| GroupError::Record { path: self.path.clone(), cause })
    }

    /// Reads the record of this data directory. Lines that do not name one of this directory's base cgroups are
    /// ignored, because the processes in the returned cgroups are killed.
    pub(super) fn read(data_dir: &Path) -> Vec<PathBuf> {
        let text = fs::read(data_dir.join(RECORD_NAME)).unwrap_or_default();
        let name = base_name(data_dir);
        let paths = text.split(|byte| *byte == b'\n').map(|line| PathBuf::from(OsStr::from_bytes(line)));
        paths.filter(|path| path.is_absolute() && path.file_name() == Some(OsStr::new(&name))).collect()
    }

    pub(super) fn remove(data_dir: &Path) {
        let _ = fs::remove_file(data_dir.join(RECORD_NAME));
    }
}

/// Kills all processes that a previous keeper of `data_dir` left in its cgroups, waits for them to exit, and removes
/// the cgroups. Returns the number of instances found, which may be zero. The caller holds the keeper's lock, so no
/// keeper is running.
pub(crate) fn sweep(data_dir: &Path) -> Result<usize, GroupError> {
    let mut bases: BTreeSet<PathBuf> = Record::read(data_dir).into_iter().collect();
    bases.extend(usual_bases(data_dir));
    let (unified, legacy): (Vec<_>, Vec<_>) =
        bases.into_iter().filter(|base| base.join("cgroup.procs").exists()).partition(|base| is_unified(base));
    let mut swept = 0;
    for base in &unified {
        if populated(base)? {
            swept += children(base)?.len();
            let kill = write(&base.join("cgroup.kill"), "1");
            kill.map_err(|cause| GroupError::Kill { path: base.clone(), cause })?;
        }
        wait_until(base, || Ok(!populated(base)?))?;
        remove_tree(base)?;
    }
    for base in &legacy {
        wait_until(base, || {
            kill_members(base);
            Ok(!has_members(base))
        })?;
        remove_tree(base)?;
    }
    Ok(swept)
}

/// Gives the steps of a dead keeper that are applying a Terraform plan [`SAVED_WITHIN`] to save their states. All other
/// instances are killed first, because nothing enforces their leases any more. [`sweep`] follows, and reports errors.
pub(crate) fn await_saving_steps(data_dir: &Path) {
    let is_saving = |group: &PathBuf| names(group).iter().any(|name| name.as_bytes() == SAVING_NAME.to_bytes());
    let groups = Record::read(data_dir).into_iter().flat_map(|base| children(&base).unwrap_or_default());
    let (saving, others): (Vec<PathBuf>, Vec<PathBuf>) = groups.partition(is_saving);
    let deadline = Instant::now() + SAVED_WITHIN;
    while saving.iter().any(is_saving) && Instant::now() < deadline {
        others.iter().for_each(|group| kill_members(group));
        std::thread::sleep(SAVING_CHECKED_EVERY);
    }
}

/// The base cgroups that a keeper would create if started in the same way as this process.
fn usual_bases(data_dir: &Path) -> Vec<PathBuf> {
    let Ok(found) = hierarchies() else { return Vec::new() };
    let unified = found.unified.iter().flat_map(delegation::places);
    let legacy = Controller::ALL.into_iter().filter_map(|controller| Some(found.legacy(controller)?.own_folder()));
    unified.chain(legacy).map(|folder| folder.join(base_name(data_dir))).collect()
}

fn wait_until(base: &Path, mut is_over: impl FnMut() -> Result<bool, GroupError>) -> Result<(), GroupError> {
    let deadline = Instant::now() + SWEEP_WAIT_MAX;
    while !is_over()? {
        if Instant::now() > deadline {
            return Err(GroupError::Stuck(base.to_owned()));
        }
        std::thread::sleep(SWEEP_INTERVAL);
    }
    Ok(())
}

/// Whether a v1 cgroup or its descendants contain a process.
pub(super) fn has_members(path: &Path) -> bool {
    walk(path, DEPTH_MAX, &mut |group| !members(group).is_empty())
}

/// Kills the processes in a v1 cgroup and its descendants one by one, because v1 has no `cgroup.kill`.
pub(super) fn kill_members(path: &Path) {
    signal_members(path, libc::SIGKILL, None);
}

/// Signals each process in a cgroup and its descendants, except those in the process group `spared`.
pub(super) fn signal_members(path: &Path, number: i32, spared: Option<Pid>) {
    walk(path, DEPTH_MAX, &mut |group| {
        let mut pids = members(group);
        pids.retain(|pid| spared.is_none_or(|spared| getpgid(Some(Pid::from_raw(*pid))) != Ok(spared)));
        pids.chunks(SIGNALLED_AT_ONCE).for_each(|pids| signal_remaining(group, pids, number));
        false
    });
}

/// The names of the processes in a cgroup and its descendants (proc_pid_comm(5)).
pub(super) fn names(path: &Path) -> Vec<String> {
    let mut names = Vec::new();
    walk(path, DEPTH_MAX, &mut |group| {
        let name = |pid| crate::proc::read(format!("/proc/{pid}/comm")).ok();
        // Programs choose their own names, and control characters must not reach a terminal.
        let shown = members(group).into_iter().filter_map(name);
        names.extend(shown.map(|name| name.trim_end().replace(char::is_control, "?")));
        false
    });
    names
}

/// The processes in a cgroup and its descendants.
pub(super) fn processes(path: &Path) -> Vec<i32> {
    let mut all = Vec::new();
    walk(path, DEPTH_MAX, &mut |group| {
        all.extend(members(group));
        false
    });
    all
}

/// Signals the processes that are still in the cgroup. Their PIDs may have been reused since they were read.
fn signal_remaining(group: &Path, pids: &[i32], number: i32) {
    let open = |pid: &i32| Some((*pid, PidFd::open(Pid::from_raw(*pid)).ok()?));
    let processes: Vec<_> = pids.iter().filter_map(open).collect();
    let remaining = members(group);
    for (pid, process) in processes {
        if remaining.contains(&pid)
            && let Err(error) = process.signal(number)
        {
            tracing::warn!(pid, number, group = %group.display(), %error, "cannot signal a process");
        }
    }
}

/// Visits a cgroup and its descendants until `visit` returns true.
fn walk(path: &Path, depth: usize, visit: &mut impl FnMut(&Path) -> bool) -> bool {
    if visit(path) {
        return true;
    }
    // A removed cgroup has no children.
    let beneath = if depth == 0 { Vec::new() } else { children(path).unwrap_or_default() };
    beneath.iter().any(|child| walk(child, depth - 1, visit))
}

/// Sums a value over all processes in a cgroup and its descendants.
pub(super) fn sum(path: &Path, mut of: impl FnMut(i32) -> u64) -> u64 {
    let mut total = 0_u64;
    walk(path, DEPTH_MAX, &mut |group| {
        total = members(group).into_iter().fold(total, |total, pid| total.saturating_add(of(pid)));
        false
    });
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_names_groups_of_its_own_data_directory_only() {
        let dir = tempfile::tempdir().unwrap();
        let name = base_name(dir.path());
        let own = [PathBuf::from(format!("/sys/fs/cgroup/{name}")), format!("/sys/fs/cgroup/cpu/a b/{name}").into()];
        let mut record = Record::new(dir.path());
        record.add([Path::new("/sys/fs/cgroup/system.slice")].into_iter()).unwrap();
        assert_eq!(Record::read(dir.path()), [] as [PathBuf; 0]);
        record.add(own.iter().map(PathBuf::as_path)).unwrap();
        assert_eq!(Record::read(dir.path()), [own[1].clone(), own[0].clone()]);
        // The old format, with a single cgroup.
        fs::write(dir.path().join(RECORD_NAME), own[0].as_os_str().as_bytes()).unwrap();
        assert_eq!(Record::read(dir.path()), own[..1]);
    }
}
