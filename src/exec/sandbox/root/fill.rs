//! Creates the volumes of an image with their first content: the image's directory, or an upload. Shell.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::unistd;

use narun_core::layout::volume_mark;
use narun_core::plan::{GivenFile, GivenVolume, Identity, LaunchPlan};
use narun_core::root::MountSource;
use narun_folders::beneath::{Folder, Owner};
use narun_folders::former::{self, FormerLayer, Reservation};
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
    let former = FormerLayer::of(&plan.work_dir).filter(|layer| plan.instead.is_empty() && layer.is_unclaimed());
    let filler = Filler { overlay, owner: user.map(|it| (it.uid, it.gid)), former: former.as_ref() };
    for volume in plan.volumes.iter().filter(|volume| volume.path.starts_with('/')) {
        missing.extend(filler.volume(volume).map_err(failed(&volume.path))?);
    }
    for mount in &overlay.root.mounts {
        if let MountSource::External { folder, .. } = &mount.source {
            filler.external(folder, &mount.path).map_err(failed(&mount.path))?;
        }
    }
    former.map_or(Ok(()), |layer| layer.claim()).map_err(failed("/"))
}

struct Filler<'a> {
    overlay: &'a Overlay<'a>,
    owner: Owner,
    /// The layer of the instance's last run, if that has ended before its volumes were reserved.
    former: Option<&'a FormerLayer>,
}

impl Filler<'_> {
    /// Returns a warning if an upload was not applied.
    fn volume(&self, volume: &GivenVolume) -> io::Result<Option<String>> {
        let (folder, _lock) = (&volume.folder, lock_parent(&volume.folder)?);
        let is_new = folder.symlink_metadata().is_err() && !volume.must_exist;
        let unreserved = self.former.filter(|_| is_new && volume.subpath.is_none());
        let unreserved = unreserved.map(|layer| Reservation { layer: layer.clone(), path: (&volume.path).into() });
        let reservation = Reservation::of(folder).or(unreserved);
        // A reserved volume is empty, and so are its snapshots.
        let is_vacant = || {
            let is_unused = volume.binds_when_written && volume.upload.is_none() && !volume_mark(folder).exists();
            (reservation.is_some() || is_unused) && fs::read_dir(folder).is_ok_and(|mut names| names.next().is_none())
        };
        if is_new || is_vacant() {
            create(folder, |unfinished, copy| {
                let entries = match (&volume.upload, reservation.filter(Reservation::has_data)) {
                    (Some(file), _) => self.upload(file, copy).map(|_| 0)?,
                    (None, Some(Reservation { layer, path })) => {
                        former::record_copy(folder, unfinished)?;
                        return self.overlay.with_layer(&layer.upper(), |root| self.copy(root, &path, copy));
                    }
                    (None, None) if volume.subpath.is_some() => 0,
                    (None, None) => self.copy(&self.overlay.path, Path::new(&volume.path), copy)?,
                };
                if volume.binds_when_written {
                    unwritten::record(folder, unfinished)?;
                }
                Ok(entries)
            })?;
            return former::release(folder).map(|()| None);
        }
        if former::lacks_its_data(folder) {
            return Err(io::Error::other(format!(
                "`{}` has files, but the volume's data is still in the layer of the previous run; move the files out \
                 of that directory, and restart",
                folder.display()
            )));
        }
        former::release(folder)?;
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
            () => create(folder, |_, copy| self.copy(&self.overlay.path, Path::new(path), copy)),
        }
    }

    /// Copies a directory of the image that is mounted at `root`. Returns the number of its entries.
    fn copy(&self, root: &Path, path: &Path, into: &Folder) -> io::Result<u64> {
        match Folder::open(root)?.folder_in_root(path) {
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
    // A mark tells an emptied volume from a lost one by the birth time of its directory.
    if folder.exists() && fs::read_dir(&unfinished)?.next().is_none() {
        return copy_tree(&Folder::open(&unfinished)?, &Folder::open(folder)?).and_then(|_| remove(&unfinished));
    }
    if entries == 0 {
        opened.sync_all()?;
    } else {
        unistd::syncfs(opened)?;
    }
    fs::rename(&unfinished, folder)
}
