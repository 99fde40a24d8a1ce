//! Provides a program's volumes: directories in the data directory that outlive it. Shell.
//!
//! Volumes are mounted at their paths. If the node cannot mount, which requires root or a mount namespace, they are
//! symlinked from the working directory instead.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::unistd::{getegid, geteuid};

use narun_core::ids::VolumeName;
use narun_core::plan::{GivenVolume, Identity, LaunchPlan};
use narun_folders::beneath::{Folder, Owner};
use narun_folders::walk::walk;
use narun_folders::{quota, upload};
use narun_sys::cause::why;

use super::files::Outside;

/// A volume's parent directories can be traversed but not listed by other users.
const ABOVE_MODE: u32 = 0o711;

/// Programs of other users can read a shared volume. Its parent keeps the users of the host out.
const SHARED_MODE: u32 = 0o755;

/// The directory in a check's working directory that holds its volumes.
const OF_CHECK: &str = ".volumes";

/// Why a volume cannot be provided.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VolumeError {
    #[error("cannot create the volume `{name}`: {cause}")]
    Make { name: VolumeName, cause: String },
    #[error("the data of the volume `{name}` is missing from `{}`", folder.display())]
    Missing { name: VolumeName, folder: PathBuf },
    #[error(
        "cannot convert the existing directory `{path}` into a volume: {cause}\nhint: move its files to `{}` and remove it from the working directory",
        folder.display()
    )]
    TakeOver { path: String, folder: PathBuf, cause: String },
    #[error("cannot change the owner of the volume `{name}` to `{user}`: {cause}")]
    Give { name: VolumeName, user: String, cause: String },
    #[error("cannot place the volume `{name}` at `{path}`: {cause}")]
    Place { name: VolumeName, path: String, cause: String },
    #[error(
        "cannot mount the volume `{name}` on `{path}`: the node must run as root\nhint: a path without a leading `/` is placed in \
         the working directory"
    )]
    OnlyRoot { name: VolumeName, path: String },
    #[error(
        "cannot make the volume `{name}` read-only: the node must run as root\nhint: `enforce: best-effort` runs with a writable volume"
    )]
    ReadOnly { name: VolumeName },
    #[error(
        "cannot limit the working directory to {mebibytes} MiB: {cause}\nhint: `diskMB` needs ext4 or XFS, mounted with `prjquota`, and a \
         node that runs as root; `enforce: best-effort` runs without the limit"
    )]
    Disk { mebibytes: u64, cause: String },
    #[error(
        "cannot limit the volume `{name}` to {mebibytes} MiB: {cause}\nhint: `sizeMB` needs ext4 or XFS, mounted with `prjquota`, and a node \
         that runs as root; `enforce: best-effort` runs without the limit"
    )]
    Limit { name: VolumeName, mebibytes: u64, cause: String },
}

/// Limits the size of the working directory. Under best-effort, a failure is added to `left_out` instead.
pub(crate) fn limit_work_dir(plan: &LaunchPlan, left_out: &mut Vec<String>) -> Result<(), VolumeError> {
    let len_max = Some(plan.confinement.limits.disk_max).filter(|len| *len > 0);
    let limited = put_limit(len_max, &plan.work_dir, plan.check.is_some());
    match limited.map_err(|e| VolumeError::Disk { mebibytes: len_max.unwrap_or(0) >> 20, cause: why(&e) }) {
        Err(error) if plan.confinement.best_effort => left_out.push(error.to_string()),
        limited => limited?,
    }
    Ok(())
}

/// Prepares a plan's volumes and returns those that must be mounted. Must be called in the working directory, as the
/// owner of the data directory. Under best-effort, limits that cannot be applied are added to `left_out`.
pub(crate) fn place(
    plan: &LaunchPlan,
    user: Option<&Identity>,
    can_mount: bool,
    left_out: &mut Vec<String>,
) -> Result<Vec<Outside>, VolumeError> {
    let mut to_mount = Vec::new();
    for volume in &plan.volumes {
        let name = || volume.id.name.clone();
        let path = Path::new(&volume.path);
        if path.is_absolute() && !can_mount {
            return Err(VolumeError::OnlyRoot { name: name(), path: volume.path.clone() });
        }
        let is_check = plan.check.is_some();
        let failed = |e: io::Error| VolumeError::Make { name: name(), cause: why(&e) };
        let work_dir = Folder::open(Path::new(".")).map_err(failed)?;
        // An instance may be using the real volume.
        let (folder, opened) = match is_check {
            true => {
                let place = Path::new(OF_CHECK).join(name().as_str());
                let opened = work_dir.descend(&place, None).and_then(|(above, last)| above.enter(last, None));
                (plan.work_dir.join(&place), opened.map_err(failed)?)
            }
            false => {
                let opened = make(volume, &work_dir)?;
                open_to_others(volume).map_err(failed)?;
                (volume.folder.clone(), opened)
            }
        };
        let owner = user.map(|user| (user.uid, user.gid));
        let shown = || user.map_or_else(|| "the node's user".to_owned(), |user| user.name.clone());
        let failed = |e: io::Error| VolumeError::Give { name: name(), user: shown(), cause: why(&e) };
        // An image's entrypoint gives the volume to the user that it switches to.
        let is_given = path.is_relative() || plan.root.as_ref().is_none_or(|root| root.is_user_fixed);
        // A shared volume belongs to the first program that may write to it.
        let is_unclaimed = || opened.as_entry().is_ok_and(|it| it.metadata().uid() == geteuid().as_raw());
        if is_given && (!volume.is_shared || (!volume.is_read_only && is_unclaimed())) {
            give(&opened, owner.unwrap_or((geteuid().as_raw(), getegid().as_raw()))).map_err(failed)?;
        }
        match limit(volume, &folder, is_check) {
            Err(error) if plan.confinement.best_effort => left_out.push(error.to_string()),
            limited => limited?,
        }
        let failed = |e: io::Error| VolumeError::Place { name: name(), path: volume.path.clone(), cause: why(&e) };
        if !can_mount {
            match volume.is_read_only.then(|| VolumeError::ReadOnly { name: name() }) {
                Some(error) if !plan.confinement.best_effort => return Err(error),
                error => left_out.extend(error.as_ref().map(ToString::to_string)),
            }
            let folder = folder.join(volume.subpath.as_deref().unwrap_or_default()).components().collect::<PathBuf>();
            link(&work_dir, path, &folder, owner).and_then(|()| fs::create_dir_all(&folder)).map_err(failed)?;
            continue;
        }
        let mounted = || {
            let whole = if is_check { opened.as_entry()? } else { upload::content(&opened)? };
            let Some(subpath) = &volume.subpath else { return Ok(whole) };
            let whole = whole.into_folder()?;
            match whole.entry(subpath) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    let (above, last) = whole.descend(Path::new(subpath), owner)?;
                    above.enter(last, owner)?.as_entry()
                }
                Ok(found) if !found.metadata().is_dir() => found.regular(),
                found => found,
            }
        };
        let place = || {
            let (above, last) = work_dir.descend(path, owner)?;
            above.enter(last, owner)?.as_entry()
        };
        to_mount.push(Outside {
            path: path.to_owned(),
            place: (!path.is_absolute()).then(place).transpose().map_err(failed)?,
            file: mounted().map_err(failed)?,
            is_writable: !volume.is_read_only,
        });
    }
    Ok(to_mount)
}

/// Opens the volume's directory, creating it if necessary. If an earlier revision left files at the volume's path in
/// the working directory, they become the volume.
fn make(volume: &GivenVolume, work_dir: &Folder) -> Result<Folder, VolumeError> {
    let (folder, path) = (&volume.folder, Path::new(&volume.path));
    let failed = |e: io::Error| VolumeError::Make { name: volume.id.name.clone(), cause: why(&e) };
    let missing = || VolumeError::Missing { name: volume.id.name.clone(), folder: folder.clone() };
    if volume.must_exist && narun_folders::mark::is_displaced(folder) {
        return Err(missing());
    }
    match Folder::open(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        opened => return opened.map_err(failed),
    }
    if volume.must_exist {
        return Err(missing());
    }
    if let Some(above) = folder.parent() {
        DirBuilder::new().recursive(true).mode(ABOVE_MODE).create(above).map_err(failed)?;
    }
    let has_files = work_dir.folder(path).and_then(|found| found.names()).is_ok_and(|mut names| names.next().is_some());
    let Some((above, last)) = work_dir.find(path).filter(|_| has_files) else {
        // Steps that start at the same time may share a cache, so the directory may exist by now.
        let created = DirBuilder::new().recursive(true).mode(0o700).create(folder);
        return created.and_then(|()| Folder::open(folder)).map_err(failed);
    };
    let take_over = || {
        let (volumes, name) = Folder::parent_of(folder)?;
        above.rename(last, (&volumes, name))?;
        // A running program may have replaced the directory with a link, which must not become the volume.
        volumes.folder(name).inspect_err(|_| drop(volumes.remove_file(name)))
    };
    take_over().map_err(|e| VolumeError::TakeOver { path: volume.path.clone(), folder: folder.clone(), cause: why(&e) })
}

/// Lets the other parts read a shared volume that is still empty. Afterwards its mode is the programs' choice.
fn open_to_others(volume: &GivenVolume) -> io::Result<()> {
    let Some(above) = volume.folder.parent().filter(|_| volume.is_shared) else { return Ok(()) };
    fs::set_permissions(above, Permissions::from_mode(0o700))?;
    let is_private = fs::metadata(&volume.folder)?.mode() & 0o777 == 0o700;
    match is_private && fs::read_dir(&volume.folder)?.next().is_none() {
        true => fs::set_permissions(&volume.folder, Permissions::from_mode(SHARED_MODE)),
        false => Ok(()),
    }
}

/// Makes the user the volume's owner. All files in it that belonged to the previous owner are transferred too.
fn give(folder: &Folder, (uid, gid): (u32, u32)) -> io::Result<()> {
    let before = folder.as_entry()?.metadata().uid();
    if before == uid {
        return Ok(());
    }
    walk(folder, &mut |entry| entry.set_owner(Some((uid, gid)).filter(|_| entry.metadata().uid() == before)))
}

fn put_limit(len_max: Option<u64>, folder: &Path, is_check: bool) -> io::Result<()> {
    match (is_check, len_max) {
        (true, None) => Ok(()),
        (true, Some(_)) if quota::is_there(folder) => Ok(()),
        // Without quota support this changes nothing, but returns the reason.
        (_, len_max) => quota::limit(folder, len_max),
    }
}

fn limit(volume: &GivenVolume, folder: &Path, is_check: bool) -> Result<(), VolumeError> {
    put_limit(volume.len_max, folder, is_check).map_err(|e| VolumeError::Limit {
        name: volume.id.name.clone(),
        mebibytes: volume.len_max.unwrap_or(0) >> 20,
        cause: why(&e),
    })
}

/// Creates a symlink to the volume at `path`.
fn link(work_dir: &Folder, path: &Path, folder: &Path, owner: Owner) -> io::Result<()> {
    let (above, last) = work_dir.descend(path, owner)?;
    match above.entry(last) {
        Ok(found) if found.link_target().is_ok_and(|target| target == folder) => return Ok(()),
        Ok(_) if above.remove_folder(last).is_ok() => {}
        Ok(_) => above.set_aside(last, path)?,
        Err(_) => {}
    }
    above.create_link(last, folder)
}

#[cfg(test)]
mod tests {
    use narun_core::ids::{InstanceId, ServiceName, VolumeId};

    use super::*;

    fn volume(path: &str, folder: &Path) -> GivenVolume {
        let instance = InstanceId { service: ServiceName::new("db").unwrap(), index: 0 };
        let id = VolumeId { instance, origin: 0, name: VolumeName::new("data").unwrap() };
        GivenVolume {
            id,
            path: path.into(),
            folder: folder.into(),
            len_max: None,
            must_exist: false,
            is_shared: false,
            is_read_only: false,
            subpath: None,
            upload: None,
            binds_when_written: false,
        }
    }

    #[test]
    fn a_volume_is_made_once() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("volumes/db-0/data");
        let volume = volume("/var/lib/db", &folder);
        let work_dir = Folder::open(dir.path()).unwrap();
        let known = GivenVolume { must_exist: true, ..volume.clone() };
        assert!(matches!(make(&known, &work_dir), Err(VolumeError::Missing { .. })));
        make(&volume, &work_dir).unwrap();
        fs::write(folder.join("file"), "x").unwrap();
        make(&volume, &work_dir).unwrap();
        assert!(folder.join("file").exists());
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
        assert_eq!((mode(&folder), mode(folder.parent().unwrap())), (0o700, 0o711));
        let file = dir.path().join("file");
        fs::write(&file, "").unwrap();
        assert!(matches!(make(&GivenVolume { folder: file, ..volume }, &work_dir), Err(VolumeError::Make { .. })));
    }
}
