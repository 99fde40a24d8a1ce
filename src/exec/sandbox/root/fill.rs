//! Creates the volumes of an image with their first content: the image's directory, or an upload. Shell.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::unistd;

use narun_core::plan::{GivenFile, GivenVolume, Identity, LaunchPlan};
use narun_core::root::MountSource;
use narun_folders::beneath::{Folder, Owner};
use narun_folders::layers::copy_tree;
use narun_folders::managed_dir::Stored;
use narun_folders::remove::remove;
use narun_folders::upload::{self, Upload};
use narun_folders::{mark, unwritten};
use narun_sys::cause::why;

use super::{Overlay, RootError};
use crate::sandbox::files::marks_of;

/// The name prefix of a volume that is being filled. No volume's name starts with it.
const FILLING: &str = ".filling-";

/// Where Docker keeps its volumes.
const DOCKER_VOLUMES: &str = "/var/lib/docker/volumes";

/// Where the writable layer of an instance's last run waits for its next start, if a keeper of an earlier version has
/// started that run. Such a run had the data of its image's `VOLUME` there.
pub(crate) fn former_layer(work_dir: &Path) -> Option<PathBuf> {
    let volumes = narun_core::layout::Layout::new(work_dir.parent()?.parent()?).volumes();
    Some(volumes.join(work_dir.file_name()?).join(".former-layer"))
}

/// Creates the volumes that do not exist yet, and updates those of uploads. Adds what it could not update to `missing`.
pub(crate) fn fill(
    overlay: &Overlay<'_>,
    plan: &LaunchPlan,
    user: Option<&Identity>,
    missing: &mut Vec<String>,
) -> Result<(), RootError> {
    let failed = |path: &str| {
        let path = path.to_owned();
        move |error: io::Error| RootError::Fill { path, cause: why(&error) }
    };
    let former = former_layer(&plan.work_dir).filter(|layer| plan.instead.is_empty() && layer.exists());
    let merged = former.as_ref().map(|layer| overlay.mount_with(layer)).transpose().map_err(failed("/"))?;
    let filler = Filler { root: merged.as_ref().unwrap_or(&overlay.path), owner: user.map(|it| (it.uid, it.gid)) };
    for volume in plan.volumes.iter().filter(|volume| volume.path.starts_with('/')) {
        let is_original = volume.binds_when_written && (former.is_none() || volume.upload.is_some());
        missing.extend(filler.volume(volume, is_original).map_err(failed(&volume.path))?);
    }
    for mount in &overlay.root.mounts {
        if let MountSource::External { folder, .. } = &mount.source {
            filler.external(folder, &mount.path).map_err(failed(&mount.path))?;
        }
    }
    merged.map_or(Ok(()), |path| nix::mount::umount(&path)).map_err(|errno| failed("/")(errno.into()))?;
    former.map_or(Ok(()), |layer| remove(&layer)).map_err(failed("/"))
}

struct Filler<'a> {
    /// The mounted image.
    root: &'a Path,
    owner: Owner,
}

impl Filler<'_> {
    /// `is_original` says that any node could fill the volume alike. Returns a warning if an upload was not applied.
    fn volume(&self, volume: &GivenVolume, is_original: bool) -> io::Result<Option<String>> {
        let (folder, _lock) = (&volume.folder, lock_parent(&volume.folder)?);
        if folder.symlink_metadata().is_err() && !volume.must_exist {
            create(folder, |unfinished, copy| {
                let entries = match &volume.upload {
                    Some(file) => self.upload(file, copy).map(|_| 0)?,
                    None if volume.subpath.is_some() => 0,
                    None => self.copy(&volume.path, copy)?,
                };
                if is_original { unwritten::record(folder, unfinished).map(|()| entries) } else { Ok(entries) }
            })?;
            return Ok(None);
        }
        // The next step reports a volume that has vanished.
        let opened = Folder::open(folder).ok().filter(|_| !mark::is_displaced(folder));
        let Some((file, opened)) = volume.upload.as_ref().zip(opened) else { return Ok(None) };
        let path = volume.path.escape_debug();
        if !upload::is_in(&opened) {
            return Ok(Some(format!("the uploaded files at `{path}`, because its volume was created without them")));
        }
        let was_unwritten = unwritten::is_unwritten(folder);
        let kept = self.upload(file, &opened)?;
        if was_unwritten {
            unwritten::record(folder, folder)?;
        }
        Ok(kept.first().map(|first| {
            let first = Path::new(&volume.path).iter().chain(first).collect::<PathBuf>();
            let others = if kept.len() > 1 { format!(" and {} more", kept.len() - 1) } else { String::new() };
            format!(
                "the new upload of `{}`{others}, which the program has changed; delete it from the volume `{}`, and \
                 restart",
                first.to_string_lossy().escape_debug(),
                volume.id.name
            )
        }))
    }

    /// A volume of Docker with the same name is linked, so that the choice lasts.
    fn external(&self, folder: &Path, path: &str) -> io::Result<()> {
        let _lock = lock_parent(folder)?;
        let of_docker = Path::new(DOCKER_VOLUMES).join(folder.file_name().unwrap_or_default()).join("_data");
        match () {
            () if folder.symlink_metadata().is_ok() => Ok(()),
            () if of_docker.is_dir() => std::os::unix::fs::symlink(of_docker, folder),
            () => create(folder, |_, copy| self.copy(path, copy)),
        }
    }

    /// Copies the image's directory at a path. Returns the number of its entries.
    fn copy(&self, path: &str, into: &Folder) -> io::Result<u64> {
        match Folder::open(self.root)?.folder_in_root(Path::new(path)) {
            Ok(original) => Ok(copy_tree(&original, into)? as u64),
            Err(error) if error.kind() == io::ErrorKind::NotFound => into.as_entry()?.set_owner(self.owner).map(|()| 0),
            Err(error) => Err(error),
        }
    }

    fn upload(&self, file: &GivenFile, volume: &Folder) -> io::Result<Vec<PathBuf>> {
        let (hash, marks) = marks_of(file, file.owner_ids.or(self.owner))?;
        let stored = Stored { path: &file.content, hash: &hash };
        Upload { stored, is_folder: file.is_folder, is_executable: file.is_executable, marks }.apply(volume)
    }
}

/// Creates and locks the parent of a volume, because the instances that share a volume may start at the same time.
fn lock_parent(folder: &Path) -> io::Result<File> {
    let above = folder.parent().ok_or(io::ErrorKind::InvalidInput)?;
    DirBuilder::new().recursive(true).mode(0o711).create(above)?;
    // The volume has the image's modes, and may hold set-user-ID programs.
    fs::set_permissions(above, Permissions::from_mode(0o700))?;
    let lock = File::open(above)?;
    lock.lock().map(|()| lock)
}

/// The volume appears only once its content is durable, so an interrupted copy starts again. `write` returns the
/// number of entries that it has not synced.
fn create(folder: &Path, write: impl FnOnce(&Path, &Folder) -> io::Result<u64>) -> io::Result<()> {
    let unfinished = folder.with_file_name(format!("{FILLING}{}", folder.file_name().unwrap_or_default().display()));
    remove(&unfinished).and_then(|()| fs::create_dir(&unfinished))?;
    let entries = write(&unfinished, &Folder::open(&unfinished)?).inspect_err(|_| drop(remove(&unfinished)))?;
    let opened = File::open(&unfinished)?;
    if entries == 0 {
        opened.sync_all()?;
    } else {
        unistd::syncfs(opened)?;
    }
    fs::rename(&unfinished, folder)
}
