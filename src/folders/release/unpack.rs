//! Creates the read-only directory of a release. Shell.
//!
//! Releases share equal files as hard links. A *pool* directory has one more link to each, named after its hash and
//! mode. Nothing is synced, because the parts are durable: a file is hashed whenever it is reused, and unpacking over
//! an existing directory repairs it. No program with fewer privileges than narun can write to these directories.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown, lchown, symlink};
use std::path::Path;

use narun_core::ids::BlobHash;
use narun_core::release::Blob;

use super::index::{Index, Item, Kind};
use super::private;
use crate::remove::remove;

/// Makes `target` match an index. `open` returns the file of a part.
pub fn unpack(
    index: &Index,
    target: &Path,
    pool: &Path,
    open: &dyn Fn(&BlobHash) -> io::Result<File>,
) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(pool)?;
    let is_root = nix::unistd::geteuid().is_root();
    make_folder(target)?;
    let is_private = |item: &Item| matches!(item.kind, Kind::File(_)) && private::is_private(item.mode);
    // In a user namespace, root may lack the group. Without root, the data directory is private as a whole.
    let group = Some(private::group_for(target))
        .filter(|group| is_root && index.items.iter().any(is_private) && chown(target, None, Some(*group)).is_ok());
    let with_content = index.parts.last().map_or(0, |part| part.end);
    let ranges = index.ranges().map(|(part, range)| (Some(part), range));
    for (part, range) in ranges.chain([(None, with_content..index.items.len())]) {
        let (mut opened, mut offset) = (None, 0);
        for item in &index.items[range] {
            let path = target.join(item.path());
            let mut content = |file: &mut File| {
                let Some(part) = part.filter(|_| item.size() > 0) else { return Ok(()) };
                let source: &mut File = match &mut opened {
                    Some(source) => source,
                    None => opened.insert(open(&part.hash)?),
                };
                source.seek(SeekFrom::Start(offset))?;
                io::copy(&mut source.take(item.size()), file).map(drop)
            };
            let placed = match &item.kind {
                Kind::Folder => make_folder(&path),
                Kind::Link(_) => make_link(item, &path),
                Kind::File(blob) if is_private(item) && (group.is_some() || !is_root) => {
                    make_file(blob, private::MODE, &path, None, &mut content).and_then(|()| lchown(&path, None, group))
                }
                Kind::File(blob) => make_file(blob, mode_of(item.mode, is_root), &path, Some(pool), &mut content),
            };
            placed.map_err(|error| io::Error::new(error.kind(), format!("`{}`: {error}", item.path().display())))?;
            offset += item.size();
        }
    }
    let folders = index.items.iter().filter(|item| item.kind == Kind::Folder).map(|item| target.join(item.path()));
    let mode = Permissions::from_mode(mode_of(0o755, is_root));
    folders.chain([target.to_owned()]).try_for_each(|folder| fs::set_permissions(folder, mode.clone()))
}

/// Services of all users share the files, so everyone may read and execute what the owner may. Root protects a release
/// with a read-only mount; other users have only the mode for that.
fn mode_of(mode: u32, is_root: bool) -> u32 {
    let execute = if mode & 0o100 == 0 { 0 } else { 0o111 };
    0o444 | execute | if is_root { mode & 0o200 } else { 0 }
}

fn make_folder(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::set_permissions(path, Permissions::from_mode(0o755)),
        found => found.map_or(Ok(()), |_| remove(path)).and_then(|()| fs::create_dir(path)),
    }
}

fn make_link(item: &Item, path: &Path) -> io::Result<()> {
    let target = item.target().unwrap_or(Path::new(""));
    if fs::read_link(path).is_ok_and(|found| found == target) {
        return Ok(());
    }
    remove(path).and_then(|()| symlink(target, path))
}

fn make_file(
    blob: &Blob,
    mode: u32,
    path: &Path,
    pool: Option<&Path>,
    content: &mut dyn FnMut(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let shared = pool.map(|pool| pool.join(format!("{}-{mode:o}", blob.hash)));
    // The link fails if the path exists, if the pool lacks the file, or if the file has too many links.
    let _ = shared.as_ref().map(|shared| fs::hard_link(shared, path));
    if is_intact(path, blob, mode) {
        return Ok(());
    }
    remove(path)?;
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    content(&mut file)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    drop(file);
    if !is_intact(path, blob, mode) {
        remove(path)?;
        return Err(io::Error::new(io::ErrorKind::InvalidData, "its content does not match its hash"));
    }
    // If this fails, only later releases are affected: they get a copy of their own.
    if let Some(shared) = shared {
        let _ = fs::remove_file(&shared);
        let _ = fs::hard_link(path, &shared);
    }
    Ok(())
}

fn is_intact(path: &Path, blob: &Blob, mode: u32) -> bool {
    let check = || {
        let file = File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?;
        let found = file.metadata()?;
        let is_like = found.is_file() && found.len() == blob.size && found.mode() & 0o7777 == mode;
        io::Result::Ok(is_like && blake3::Hasher::new().update_reader(file)?.finalize() == blob.hash.0)
    };
    check().unwrap_or(false)
}

/// Removes the files of a pool that no release has.
pub fn forget_unused(pool: &Path) {
    for entry in fs::read_dir(pool).into_iter().flatten().flatten() {
        if entry.metadata().is_ok_and(|found| found.nlink() == 1) {
            // A failure only wastes space until the next call.
            let _ = fs::remove_file(entry.path());
        }
    }
}
