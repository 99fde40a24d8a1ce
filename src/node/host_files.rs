//! File system operations for the engine: finds host programs, and lists and removes the data that instances leave in
//! the data directory. Shell.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};
use tokio::sync::mpsc;

use narun_core::ids::{InstanceId, RunId, ServiceName, VolumeId, attempt_digits, workflow_run_digits};
use narun_core::inspection::Inspection;
use narun_core::layout::{Layout, owner_of};
use narun_core::plan::{JOB_PREFIX, given_dir};
use narun_crdt::secret::Sealing;
use narun_engine::effect::VolumeChange;
use narun_engine::input::{Data, FilesEvent, Input, SecretEvent};
use narun_exec::logs::segments;
use narun_folders::beneath::Folder;
use narun_folders::remove::{remove, size};
use narun_secrets::vault::{self, Vault};
use narun_workflow::REPOSITORY_LOCK;

use crate::shells::Files;
use crate::{last_lines, volume_files};

/// The name prefix of directories that are being removed. No instance name starts with it.
const GONE: &str = ".gone-";

/// How long a cached repository is kept after its last use.
const REPOSITORIES_KEPT: Duration = Duration::from_secs(14 * 24 * 3_600);

/// The total size of the caches of workflow steps: room for a few projects' dependencies beside the services' data.
const STEP_CACHES_LEN_MAX: u64 = 10 << 30;

/// The number of files in one such cache that are measured. The step runner writes a few dozen.
const STEP_CACHE_FILES_MAX: usize = 1_000;

/// Inspects and removes files, each time on a blocking thread.
#[derive(Clone, Debug)]
pub struct HostFiles {
    layout: Layout,
    inputs: mpsc::Sender<Input>,
    vault: Arc<Vault>,
}

impl HostFiles {
    /// Operates on a data directory, decrypts secrets with `vault`, and reports to `inputs`.
    pub fn new(layout: Layout, inputs: mpsc::Sender<Input>, vault: Arc<Vault>) -> Self {
        Self { layout, inputs, vault }
    }

    /// Runs a blocking operation and reports its result.
    fn begin(&self, look: impl FnOnce(&Layout) -> FilesEvent + Send + 'static) {
        let Self { layout, inputs, .. } = self.clone();
        tokio::spawn(async move {
            if let Ok(event) = tokio::task::spawn_blocking(move || look(&layout)).await {
                // Fails only if the runtime has stopped.
                let _ = inputs.send(Input::Files(event)).await;
            }
        });
    }
}

impl Files for HostFiles {
    fn seal(&mut self, sealing: Sealing) {
        let (vault, inputs) = (self.vault.clone(), self.inputs.clone());
        tokio::spawn(async move {
            let sealed = tokio::task::spawn_blocking(move || reseal(&vault, sealing)).await;
            if let Ok(event) = sealed {
                // Fails only if the runtime has stopped.
                let _ = inputs.send(Input::Secret(event)).await;
            }
        });
    }

    fn look_for(&mut self, programs: BTreeSet<String>) {
        let look = |path: String| (path.clone(), is_program(Path::new(&path)));
        self.begin(move |_| FilesEvent::Programs(programs.into_iter().map(look).collect()));
    }

    fn inspect(&mut self, inspection: Inspection) {
        let inputs = self.inputs.clone();
        tokio::task::spawn_blocking(move || {
            let found = narun_exec::inspect::collision(&inspection);
            // Fails only if the runtime has stopped.
            let _ = inputs.blocking_send(Input::Files(FilesEvent::Inspected { run: inspection.run, found }));
        });
    }

    fn read_last_lines(&mut self, log: InstanceId, run: RunId) {
        let (dir, inputs) = (self.layout.log_dir(&log), self.inputs.clone());
        tokio::spawn(async move {
            let lines = last_lines::read(&dir, run).await;
            // Fails only if the runtime has stopped.
            let _ = inputs.send(Input::Files(FilesEvent::LastLines { service: log.service, run, lines })).await;
        });
    }

    fn list_data(&mut self) {
        self.begin(|layout| {
            remove_gone(layout);
            remove_old_repositories(layout);
            remove_old_build_caches(layout);
            trim_step_caches(layout, STEP_CACHES_LEN_MAX);
            let data = |instance: InstanceId| {
                let files = files_of(layout, &instance).map(|(origin, _)| Data::Files(origin));
                let all: BTreeSet<Data> = files.chain([Data::Logs]).collect();
                all.into_iter().map(move |data| (instance.service.clone(), data))
            };
            FilesEvent::Data(made(layout, |_| true).flat_map(data).collect())
        });
    }

    fn remove_data(&mut self, service: ServiceName, data: Data) {
        self.begin(move |layout| {
            for instance in made(layout, |name| *name == service) {
                match put_aside(layout, &instance, data) {
                    Ok(()) => tracing::info!(%instance, ?data, "removing data of a deleted service"),
                    Err(error) => tracing::warn!(%instance, %error, "cannot remove the data of a deleted service"),
                }
            }
            if is_of_workflow_run(&service) {
                // Workspaces may be large and more will follow soon, so delete them right away.
                let layout = layout.clone();
                std::thread::spawn(move || remove_gone(&layout));
            }
            // Other data is deleted at the next scan, since nothing waits for it.
            FilesEvent::Removed(service, data)
        });
    }

    fn remove_job_logs(&mut self, jobs: BTreeSet<ServiceName>) {
        let layout = self.layout.clone();
        tokio::task::spawn_blocking(move || {
            for instance in made(&layout, |name| jobs.contains(name)) {
                if let Err(error) = put_aside(&layout, &instance, Data::Logs) {
                    tracing::warn!(%instance, %error, "cannot remove the log of a forgotten job");
                }
            }
            remove_gone(&layout);
        });
    }

    fn list_volumes(&mut self) {
        self.begin(volume_files::list);
    }

    fn change_volumes(&mut self, changes: Vec<(VolumeId, VolumeChange)>) {
        self.begin(move |layout| volume_files::change(layout, &changes));
    }
}

fn reseal(vault: &Vault, sealing: Sealing) -> SecretEvent {
    let Sealing { name, id, version, new_version, sealed, readers, recovery_keys } = sealing;
    let inner = narun_crdt::secret::sealed_name(&name);
    let value = vault.open(inner.as_str(), version, &sealed).map_err(|error| error.to_string());
    let keys = readers.iter().map(|(_, key)| key).chain(&recovery_keys).map(String::as_str);
    match value
        .and_then(|value| vault::seal(inner.as_str(), new_version, &value, keys).map_err(|error| error.to_string()))
    {
        Ok(sealed) => {
            let readers = readers.into_iter().map(|(reader, _)| reader).collect();
            SecretEvent::Sealed { name, id, version: new_version, readers, sealed }
        }
        Err(error) => {
            tracing::error!(secret = %name, version, error, "cannot re-encrypt a secret for other nodes");
            SecretEvent::Failed { name }
        }
    }
}

/// Whether a path is a file that some user can execute. The launch finds out whether the instance's user can.
fn is_program(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.is_file() && metadata.mode() & 0o111 != 0)
}

/// The names in a folder.
pub(crate) fn names(folder: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok())
}

/// The instances whose directories narun created. Each has a log, which only narun writes, or a name that only narun
/// uses.
fn made(layout: &Layout, is_wanted: impl Fn(&ServiceName) -> bool + Copy) -> impl Iterator<Item = InstanceId> {
    let logs = layout.logs();
    let of_workflow_runs = names(&layout.instances()).filter_map(|name| owner_of(&name));
    let of_workflow_runs =
        of_workflow_runs.filter(|(instance, _)| is_of_workflow_run(&instance.service)).map(|(instance, _)| instance);
    let logged = names(&logs).filter_map(move |name| {
        let (instance, origin) = owner_of(&name).filter(|(instance, _)| is_wanted(&instance.service))?;
        let is_own = origin == 0 && segments(&logs.join(name)).is_ok_and(|found| !found.is_empty());
        is_own.then_some(instance)
    });
    logged.chain(of_workflow_runs.filter(move |instance| is_wanted(&instance.service)))
}

/// Whether a name belongs to the directories of workflow runs.
fn is_of_workflow_run(service: &ServiceName) -> bool {
    workflow_run_digits(service).or_else(|| attempt_digits(service)).is_some()
}

/// The working directories of an instance and the folders of its volumes, each with its origin.
fn files_of(layout: &Layout, instance: &InstanceId) -> impl Iterator<Item = (u32, PathBuf)> + use<> {
    let folders = [layout.instances(), layout.volumes()];
    let instance = instance.clone();
    let all = folders.into_iter().flat_map(|folder| names(&folder).map(move |name| (folder.join(&name), name)));
    all.filter_map(move |(path, name)| {
        let (owner, origin) = owner_of(&name)?;
        (owner == instance).then_some((origin, path))
    })
}

/// Renames an instance's directories for deletion. Renaming is atomic, so a later start never finds a half-deleted
/// directory.
fn put_aside(layout: &Layout, instance: &InstanceId, data: Data) -> io::Result<()> {
    match data {
        Data::Logs => put_one_aside(&layout.log_dir(instance), &layout.logs()),
        Data::Files(origin) => {
            put_one_aside(&given_dir(&layout.work_dir(instance, origin)), &layout.instances())?;
            for (_, path) in files_of(layout, instance).filter(|(found, _)| *found == origin) {
                put_one_aside(&path, path.parent().unwrap_or(layout.root()))?;
            }
            Ok(())
        }
    }
}

pub(crate) fn put_one_aside(path: &Path, folder: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            // Avoid the names of earlier directories that could not be removed.
            let gone = |number: u32| folder.join(format!("{GONE}{name}-{number}"));
            let free = (0..).map(gone).find(|gone| !gone.exists()).expect("there are more numbers than directories");
            fs::rename(path, free)
        }
        // Never follow a symlink: its target does not belong to narun.
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes directories that were renamed for deletion, including by an earlier process, and job files left by earlier
/// versions.
pub(crate) fn remove_gone(layout: &Layout) {
    let given = given_dir(Path::new(JOB_PREFIX));
    let is_left = |name: &String| {
        let job = given.to_str().and_then(|prefix| name.strip_prefix(prefix));
        job.is_some_and(|job| !layout.instances().join(format!("{JOB_PREFIX}{job}")).exists())
    };
    for folder in names(&layout.instances()).filter(is_left).map(|name| layout.instances().join(name)) {
        if let Err(error) = remove(&folder) {
            tracing::warn!(path = %folder.display(), %error, "cannot remove the files of a finished job");
        }
    }
    let entries = [layout.instances(), layout.volumes(), layout.logs()]
        .into_iter()
        .filter_map(|folder| fs::read_dir(folder).ok());
    for entry in entries.flatten().flatten() {
        if entry.file_name().to_str().is_some_and(|name| name.starts_with(GONE))
            && let Err(error) = remove(&entry.path())
        {
            tracing::warn!(path = %entry.path().display(), %error, "cannot remove all files of a deleted service");
        }
    }
}

/// Removes the caches that no build has used recently. A build sets the modification time of its cache.
fn remove_old_build_caches(layout: &Layout) {
    for folder in names(&layout.build_caches()).map(|name| layout.build_caches().join(name)) {
        let age =
            fs::symlink_metadata(&folder).and_then(|found| found.modified()).ok().and_then(|at| at.elapsed().ok());
        if age.is_some_and(|age| age >= REPOSITORIES_KEPT)
            && let Err(error) = remove(&folder)
        {
            tracing::warn!(path = %folder.display(), %error, "cannot remove an old build cache");
        }
    }
}

/// Keeps the most recently used caches of steps, up to `len_max` bytes. A step sets the modification time of its cache.
fn trim_step_caches(layout: &Layout, len_max: u64) {
    let with_age = |name: String| {
        let folder = layout.step_caches().join(name);
        let used = fs::symlink_metadata(&folder).and_then(|found| found.modified()).ok()?;
        // A time in the future must not keep a cache for ever.
        Some((used.elapsed().unwrap_or_else(|ahead| ahead.duration()), folder))
    };
    let mut left = len_max;
    for (age, folder) in names(&layout.step_caches()).filter_map(with_age).collect::<BTreeSet<_>>() {
        match size(&folder, STEP_CACHE_FILES_MAX).filter(|len| age < REPOSITORIES_KEPT && *len <= left) {
            Some(len) => left -= len,
            None => {
                if let Err(error) = remove(&folder) {
                    tracing::warn!(path = %folder.display(), %error, "cannot remove the cache of a workflow step");
                }
            }
        }
    }
}

/// Removes cached repositories that no step has used recently.
fn remove_old_repositories(layout: &Layout) {
    for folder in names(&layout.repositories()).map(|name| layout.repositories().join(name)) {
        // A step may have replaced the lock with a link or a FIFO.
        let Ok(lock) = Folder::open(&folder).and_then(|folder| folder.entry(REPOSITORY_LOCK)) else { continue };
        let age = lock.metadata().modified().ok().and_then(|used| used.elapsed().ok());
        if age.is_none_or(|age| age < REPOSITORIES_KEPT) {
            continue;
        }
        // A step that has been running for that long still holds the lock.
        let held = lock.read().ok().and_then(|lock| Flock::lock(lock, FlockArg::LockExclusiveNonblock).ok());
        if (held.is_some() || !lock.metadata().is_file())
            && let Err(error) = remove(&folder)
        {
            tracing::warn!(path = %folder.display(), %error, "cannot remove an old repository");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::time::Duration;

    use super::*;

    async fn next(inputs: &mut mpsc::Receiver<Input>) -> FilesEvent {
        match tokio::time::timeout(Duration::from_secs(60), inputs.recv()).await {
            Ok(Some(Input::Files(event))) => event,
            other => panic!("{other:?}"),
        }
    }

    fn service(name: &str) -> ServiceName {
        ServiceName::new(name).unwrap()
    }

    #[tokio::test]
    async fn only_what_narun_has_made_goes_with_its_service() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let outside = dir.path().join("outside");
        for folder in [outside.clone(), layout.instances().join("web-0/a"), layout.instances().join("backup-1")] {
            fs::create_dir_all(folder).unwrap();
        }
        fs::write(outside.join("kept"), "x").unwrap();
        symlink(&outside, layout.instances().join("web-1")).unwrap();
        for log in ["web-0", "web-1", "web-01", "other-web-0"] {
            fs::create_dir_all(layout.logs().join(log)).unwrap();
            fs::write(layout.logs().join(log).join("00000000000000000001.seg"), "x").unwrap();
        }
        let (sender, mut inputs) = mpsc::channel(4);
        let mut files = HostFiles::new(layout.clone(), sender, Vault::generate().into());
        files.list_data();
        let (web, other) = (|data| (service("web"), data), |data| (service("other-web"), data));
        let all = [web(Data::Logs), web(Data::Files(0)), other(Data::Logs)];
        assert_eq!(next(&mut inputs).await, FilesEvent::Data(all.into()));
        for data in [Data::Files(0), Data::Logs] {
            files.remove_data(service("web"), data);
            assert_eq!(next(&mut inputs).await, FilesEvent::Removed(service("web"), data));
        }
        let left = |folder: PathBuf| names(&folder).collect::<BTreeSet<_>>();
        // The next scan finishes only after the renamed directories are deleted.
        files.list_data();
        assert_eq!(next(&mut inputs).await, FilesEvent::Data([other(Data::Logs)].into()));
        assert_eq!(left(layout.instances()), ["backup-1".to_owned()].into());
        assert_eq!(left(layout.logs()), ["other-web-0".to_owned(), "web-01".to_owned()].into());
        assert!(outside.join("kept").exists());
    }

    #[test]
    fn the_least_recently_used_caches_of_steps_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        for (name, days) in [("new", 0), ("older", 1), ("unused", 15)] {
            let folder = layout.step_caches().join(name);
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join("entry"), [1; 8_192]).unwrap();
            let used = std::time::SystemTime::now() - Duration::from_secs(days * 24 * 3_600);
            fs::File::open(folder).unwrap().set_modified(used).unwrap();
        }
        let left = |len_max| {
            trim_step_caches(&layout, len_max);
            names(&layout.step_caches()).collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>()
        };
        assert_eq!(left(u64::MAX), ["new", "older"]);
        assert_eq!(left(size(&layout.step_caches().join("new"), 10).unwrap()), ["new"]);
    }

    #[test]
    fn the_lock_of_a_cached_repository_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let [old, linked] = ["old", "linked"].map(|name| layout.repositories().join(name));
        [&old, &linked].into_iter().for_each(|folder| fs::create_dir_all(folder).unwrap());
        let outside = dir.path().join("outside");
        for path in [&outside, &old.join(REPOSITORY_LOCK)] {
            fs::File::create(path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        symlink(&outside, linked.join(REPOSITORY_LOCK)).unwrap();
        remove_old_repositories(&layout);
        assert_eq!((old.exists(), linked.exists()), (false, true), "the link is new, whatever its target's age");
    }

    #[tokio::test]
    async fn a_program_is_a_file_that_can_be_run() {
        let (sender, mut inputs) = mpsc::channel(4);
        let asked = ["/bin/sh", "/bin", "/etc/passwd", "/nowhere/postgres"].map(str::to_owned);
        HostFiles::new(Layout::new("/nowhere"), sender, Vault::generate().into()).look_for(asked.clone().into());
        let found = asked.into_iter().zip([true, false, false, false]).collect();
        assert_eq!(next(&mut inputs).await, FilesEvent::Programs(found));
    }
}
