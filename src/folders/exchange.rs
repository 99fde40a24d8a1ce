//! Copies files into and out of a directory that a program controls, as a tar stream. Shell over the `tar` crate.
//!
//! The stream has contents, permissions, times and links, but no owners. No link is followed on either side, so neither
//! the program nor the stream can lead outside the directory.

use std::ffi::OsStr;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use nix::sys::time::TimeSpec;
use tar::{Archive, Builder, EntryType, Header};

use crate::beneath::{Entry, Folder};
use crate::walk::DEPTH_MAX;

/// The permissions that are copied. A set-user-ID file must not change hands.
const MODE_MASK: u32 = 0o777;

/// The options of [`unpack`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Unpack {
    /// Whether new files get the owner of their directory, which takes root.
    pub inherits_owner: bool,
    /// Whether the file or directory that the stream replaces is renamed to `NAME.before` first.
    pub keeps_replaced: bool,
}

fn about(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| match error.raw_os_error() {
        Some(libc::ELOOP) => io::Error::other(format!("`{}` leads through a symbolic link", path.display())),
        _ => io::Error::new(error.kind(), format!("`{}`: {error}", path.display())),
    }
}

/// The components of a path below a directory. A leading `/` stands for that directory.
pub fn inside(path: &Path) -> io::Result<PathBuf> {
    let parts = path.components().filter(|part| !matches!(part, Component::CurDir | Component::RootDir));
    let name = |part| match part {
        Component::Normal(name) => Ok(name),
        _ => Err(io::Error::new(ErrorKind::InvalidInput, format!("invalid path `{}`: it has `..`", path.display()))),
    };
    parts.map(name).collect()
}

/// Writes the file or directory at `path`. Names start with its last component, or with `.` for `top` itself. Sockets,
/// FIFOs and devices are left out.
pub fn pack(top: &Folder, path: &Path, sink: &mut dyn Write) -> io::Result<()> {
    let path = inside(path)?;
    let entry = top.entry(Path::new(".").join(&path)).map_err(about(&path))?;
    let mut builder = Builder::new(sink);
    append(&mut builder, entry, Path::new(path.file_name().unwrap_or(".".as_ref())), DEPTH_MAX)?;
    builder.into_inner()?.flush()
}

fn append(builder: &mut Builder<&mut dyn Write>, entry: Entry, name: &Path, depth: usize) -> io::Result<()> {
    let (found, mut header) = (entry.metadata().clone(), Header::new_gnu());
    header.set_mode(found.mode() & MODE_MASK);
    header.set_mtime(u64::try_from(found.mtime()).unwrap_or(0));
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(if found.is_file() { found.len() } else { 0 });
    if found.is_file() {
        // The program may truncate the file meanwhile, but the stream must have the length that it has announced.
        let content = entry.read().map_err(about(name))?.chain(io::repeat(0)).take(found.len());
        builder.append_data(&mut header, name, content)
    } else if found.is_symlink() {
        header.set_entry_type(EntryType::Symlink);
        builder.append_link(&mut header, name, entry.link_target().map_err(about(name))?)
    } else if found.is_dir() {
        let depth = depth.checked_sub(1).ok_or_else(|| io::Error::other("the directories are nested too deeply"))?;
        header.set_entry_type(EntryType::Directory);
        builder.append_data(&mut header, name, io::empty())?;
        let folder = entry.into_folder()?;
        for child in folder.names().map_err(about(name))? {
            let child = child?;
            match folder.entry_on_same_mount(&child) {
                Err(error) if matches!(error.kind(), ErrorKind::CrossesDevices | ErrorKind::NotFound) => {}
                entry => append(builder, entry.map_err(about(name))?, &name.join(&child), depth)?,
            }
        }
        Ok(())
    } else {
        Ok(())
    }
}

/// Creates the files of a stream, and returns their number. As with cp(1), they go into `destination` if that is a
/// directory or ends with `/`; otherwise the first entry gets that name. A file appears
/// only once it is complete.
pub fn unpack(source: &mut dyn Read, top: &Folder, destination: &Path, how: Unpack) -> io::Result<u64> {
    let base = inside(destination)?;
    let is_folder = destination.as_os_str().as_encoded_bytes().ends_with(b"/")
        || top.metadata(Path::new(".").join(&base)).is_some_and(|found| found.is_dir());
    // The name of the first entry, if the destination replaces it. It is empty for the contents of a directory.
    let mut renamed = PathBuf::new();
    let (mut archive, mut count, mut folders) = (Archive::new(&mut *source), 0, Vec::new());
    for (at, item) in archive.entries()?.enumerate() {
        let mut item = item?;
        if at == 0 && !is_folder {
            renamed = inside(&item.path()?)?;
        }
        let place = |name: &Path| {
            let not_one = |_| io::Error::other("several files need a directory as their destination");
            Ok::<_, io::Error>(
                base.iter().chain(inside(name)?.strip_prefix(&renamed).map_err(not_one)?).collect::<PathBuf>(),
            )
        };
        let (path, kind) = (place(&item.path()?)?, item.header().entry_type());
        let (mode, modified) = (item.header().mode()? & MODE_MASK, item.header().mtime()?);
        let target = item.link_name()?.map(|target| target.into_owned()).unwrap_or_default();
        let mut create = || {
            let mut names = path.iter();
            let Some(name) = names.next_back() else { return Ok(()) };
            let above =
                names.try_fold(top.try_clone()?, |above, name| Ok::<_, io::Error>(enter(&above, name, how)?.0))?;
            if at == 0 && how.keeps_replaced && above.metadata(name).is_some() {
                above.set_aside(name, &path)?;
            }
            if kind.is_dir() {
                let (_, is_new) = enter(&above, name, how)?;
                folders.extend(is_new.then(|| (path.clone(), mode)));
                return Ok(());
            }
            if !(kind.is_file() || kind.is_gnu_sparse() || kind.is_symlink() || kind.is_hard_link()) {
                return Ok(());
            }
            count += 1;
            replace(&above, name, |unfinished| {
                if kind.is_hard_link() {
                    let first = place(&target)?;
                    let (folder, first) = top.find(&first).ok_or(ErrorKind::NotFound)?;
                    return folder.link_as(first, (&above, unfinished));
                } else if kind.is_symlink() {
                    above.create_link(unfinished, &target)?;
                } else {
                    let mut file = above.create_file(unfinished)?;
                    if io::copy(&mut item, &mut file)? != item.size() {
                        return Err(ErrorKind::UnexpectedEof.into());
                    }
                }
                let entry = above.entry(unfinished)?;
                inherit_owner(&entry, &above, how)?;
                entry.set_mode(mode)?;
                entry.set_modified(TimeSpec::new(i64::try_from(modified).unwrap_or(0), 0))
            })
        };
        create().map_err(about(&path))?;
    }
    // Only the end of the source shows whether the sender has finished or failed.
    io::copy(source, &mut io::sink())?;
    // A directory that is not writable gets its mode after its files.
    folders.iter().rev().try_for_each(|(path, mode)| top.entry(path)?.set_mode(*mode).map_err(about(path)))?;
    Ok(count)
}

/// Opens a subdirectory, and returns whether it had to be created.
fn enter(above: &Folder, name: &OsStr, how: Unpack) -> io::Result<(Folder, bool)> {
    match above.folder(name) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let folder = above.create_folder(name)?;
            inherit_owner(&folder.as_entry()?, above, how)?;
            Ok((folder, true))
        }
        found => Ok((found?, false)),
    }
}

fn inherit_owner(entry: &Entry, above: &Folder, how: Unpack) -> io::Result<()> {
    let above = above.as_entry()?;
    // The program may have put a hard link to a file of the host in the new file's place.
    let is_new = entry.metadata().is_dir() || entry.metadata().nlink() == 1;
    match is_new {
        true => entry.set_owner(how.inherits_owner.then(|| (above.metadata().uid(), above.metadata().gid()))),
        false => Err(io::Error::other("it was replaced during the copy")),
    }
}

/// Creates an entry under a temporary name, and renames it to `name`.
fn replace(above: &Folder, name: &OsStr, create: impl FnOnce(&OsStr) -> io::Result<()>) -> io::Result<()> {
    #[cfg(feature = "host")]
    let writer = nix::unistd::gettid();
    #[cfg(not(feature = "host"))]
    let writer = std::process::id();
    let unfinished = format!(".narun-copy-{writer}");
    let unfinished = OsStr::new(&unfinished);
    // It exists only if an earlier copy was killed.
    let _ = above.remove_file(unfinished);
    let replaced = create(unfinished).and_then(|()| above.rename(unfinished, (above, name)));
    replaced.inspect_err(|_| drop(above.remove_file(unfinished)))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    /// The directories `from` and `to`, and a file `outside/host` beside them.
    fn folders() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for folder in ["from/site/empty", "to", "outside"] {
            fs::create_dir_all(root.path().join(folder)).unwrap();
        }
        fs::write(root.path().join("from/site/index"), "new").unwrap();
        fs::write(root.path().join("outside/host"), "of the host").unwrap();
        symlink("../../outside", root.path().join("from/site/link")).unwrap();
        root
    }

    fn packed(root: &Path, path: &str) -> io::Result<Vec<u8>> {
        let mut stream = Vec::new();
        pack(&Folder::open(&root.join("from"))?, Path::new(path), &mut stream).map(|()| stream)
    }

    fn unpacked(root: &Path, mut stream: &[u8], path: &str, how: Unpack) -> io::Result<u64> {
        unpack(&mut stream, &Folder::open(&root.join("to"))?, Path::new(path), how)
    }

    #[test]
    fn the_destination_is_a_directory_or_a_new_name() {
        for (from, to, expected) in [
            ("site", "", "site/index"),
            ("site/", "copy", "copy/index"),
            ("/site", "a/b/", "a/b/site/index"),
            ("site/index", "page", "page"),
            ("", "all", "all/site/index"),
            (".", "/", "site/index"),
        ] {
            let root = folders();
            fs::set_permissions(root.path().join("from/site/index"), fs::Permissions::from_mode(0o4750)).unwrap();
            unpacked(root.path(), &packed(root.path(), from).unwrap(), to, Unpack::default()).unwrap();
            let file = root.path().join("to").join(expected);
            assert_eq!(fs::read_to_string(&file).unwrap(), "new", "{from} to {to}");
            assert_eq!(fs::metadata(&file).unwrap().mode() & 0o7777, 0o750);
        }
    }

    #[test]
    fn no_link_is_followed_on_either_side() {
        let root = folders();
        assert!(packed(root.path(), "site/link/host").is_err() && packed(root.path(), "../outside").is_err());
        let file = packed(root.path(), "site/index").unwrap();
        unpacked(root.path(), &packed(root.path(), "site").unwrap(), "", Unpack::default()).unwrap();
        assert!(root.path().join("to/site/link").is_symlink());
        for path in ["site/link/", "site/link/host", "../outside/"] {
            assert!(unpacked(root.path(), &file, path, Unpack::default()).is_err(), "{path}");
        }
        assert_eq!(fs::read_dir(root.path().join("outside")).unwrap().count(), 1);
    }

    #[test]
    fn an_existing_file_survives_a_short_stream_and_can_be_kept() {
        let root = folders();
        let (stream, at) = (packed(root.path(), "site/index").unwrap(), |name| root.path().join("to").join(name));
        fs::write(at("index"), "old").unwrap();
        assert!(unpacked(root.path(), &stream[..513], "", Unpack::default()).is_err());
        assert_eq!(fs::read_dir(at("")).unwrap().count(), 1);
        unpacked(root.path(), &stream, "", Unpack { keeps_replaced: true, ..Unpack::default() }).unwrap();
        assert_eq!(["index", "index.before"].map(|name| fs::read_to_string(at(name)).unwrap()), ["new", "old"]);
    }
}
