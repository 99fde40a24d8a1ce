//! Packs and unpacks directories as tar archives, the stored form of shared directories. Shell over the `tar` crate.
//!
//! An archive records only names, contents, the executable bit, unusual modes on request, and the symbolic links that
//! stay inside the directory, so equal directories give equal archives. Packing follows all other links. Reading
//! accepts nothing else, so no entry can point outside the destination.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use tar::{Archive, Builder, EntryType, Header};

use crate::beneath::Folder;
use crate::copy::{self, Marks};

/// The limit on entries in one archive: ten times a large web site, and still unpacked in seconds.
const ENTRIES_MAX: usize = 100_000;

/// The nesting limit, well beyond real directory trees. Each directory is held open while it is read.
const DEPTH_MAX: usize = 100;

/// How the symbolic links that stay inside a directory are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Links {
    Kept,
    /// As copies of their targets, because versions before 0.13 cannot unpack links.
    Followed,
}

/// Which modes are stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Modes {
    /// Only the executable bit.
    Executable,
    /// Also each [`unusual_mode`].
    Unusual,
}

/// The permissions of a file that others cannot read, or can write to. The remaining ones differ between checkouts.
pub fn unusual_mode(mode: u32) -> Option<u32> {
    (mode & 0o006 != 0o004).then_some(mode & 0o777)
}

/// What [`pack`] would store.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Survey {
    /// The total size of the files, in bytes.
    pub content_len: u64,
    pub has_links: bool,
    /// The files, each with its mode.
    pub files: Vec<(PathBuf, u32)>,
}

/// Decides by its path below the directory, and by whether it is a directory itself, if an entry is stored.
pub type Filter<'a> = &'a mut dyn FnMut(&Path, bool) -> bool;

/// Writes a directory's archive to `sink`. An error names the path that could not be stored.
pub fn pack(root: &Path, links: Links, sink: impl Write) -> io::Result<()> {
    pack_only(root, (links, Modes::Executable), &mut |_, _| true, sink)
}

/// Like [`pack`], for the entries that `is_kept` selects.
pub fn pack_only(root: &Path, how: (Links, Modes), is_kept: Filter<'_>, sink: impl Write) -> io::Result<()> {
    let builder = Packer::run(root, how, is_kept, Some(Builder::new(sink)))?.builder;
    builder.map_or(Ok(()), |builder| builder.into_inner()?.flush())
}

/// Visits what [`pack_only`] would store. Reads no file.
pub fn survey(root: &Path, links: Links, is_kept: Filter<'_>) -> io::Result<Survey> {
    Ok(Packer::<io::Sink>::run(root, (links, Modes::Executable), is_kept, None)?.survey)
}

struct Packer<'a, W: Write> {
    is_kept: Filter<'a>,
    modes: Modes,
    /// `None` if the directory is only surveyed.
    builder: Option<Builder<W>>,
    /// The directory's path without links, if links are kept.
    root: Option<PathBuf>,
    survey: Survey,
    count: usize,
    /// The device and inode of each ancestor directory, to detect symbolic link loops.
    above: Vec<(u64, u64)>,
}

impl<'a, W: Write> Packer<'a, W> {
    fn run(
        path: &Path,
        (links, modes): (Links, Modes),
        is_kept: Filter<'a>,
        builder: Option<Builder<W>>,
    ) -> io::Result<Self> {
        let root = Some(fs::canonicalize(path).map_err(|error| told(path, &error))?).filter(|_| links == Links::Kept);
        let mut packer = Self { is_kept, modes, builder, root, survey: Survey::default(), count: 0, above: Vec::new() };
        packer.folder(path, Path::new(""))?;
        Ok(packer)
    }

    /// The target to store for `from`, if it is a link that stays one.
    fn link_target(&self, from: &Path, to: &Path) -> Option<PathBuf> {
        let (root, written) = (self.root.as_ref()?, fs::read_link(from).ok()?);
        // Below a link that was followed, the written target may mean another file.
        let is_in_place = fs::canonicalize(from.parent()?).ok()? == root.join(to.parent()?);
        let written = Some(written).filter(|target| is_in_place && stays_inside(to, target));
        // A broken link is kept as it is.
        let Ok(target) = fs::canonicalize(from) else { return written };
        let inside = target.strip_prefix(root).ok()?;
        let up = to.components().skip(1).map(|_| Component::ParentDir);
        let relative: PathBuf = up.chain(inside.components()).collect();
        written.or(Some(if relative.as_os_str().is_empty() { ".".into() } else { relative }))
    }

    fn folder(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let metadata = fs::metadata(from).map_err(|error| told(from, &error))?;
        let id = (metadata.dev(), metadata.ino());
        if self.above.contains(&id) || self.above.len() >= DEPTH_MAX {
            return Err(wrong(from, "leads back to one of its parent directories, or is nested too deeply"));
        }
        self.above.push(id);
        let entries = fs::read_dir(from).map_err(|error| told(from, &error))?;
        let names: io::Result<Vec<OsString>> = entries.map(|entry| Ok(entry?.file_name())).collect();
        let mut names = names.map_err(|error| told(from, &error))?;
        names.sort_unstable();
        for name in names {
            self.entry(&from.join(&name), &to.join(&name))?;
        }
        self.above.pop();
        Ok(())
    }

    fn entry(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        if !(self.is_kept)(to, from.is_dir()) {
            return Ok(());
        }
        self.count += 1;
        if self.count > ENTRIES_MAX {
            return Err(io::Error::other(format!("it contains more than {ENTRIES_MAX} files and directories")));
        }
        let mut header = Header::new_gnu();
        header.set_mtime(0);
        if let Some(target) = self.link_target(from, to) {
            self.survey.has_links = true;
            header.set_entry_type(EntryType::Symlink);
            header.set_mode(0o777);
            header.set_size(0);
            return self.builder.as_mut().map_or(Ok(()), |builder| builder.append_link(&mut header, to, target));
        }
        let metadata = fs::metadata(from).map_err(|error| match fs::symlink_metadata(from) {
            Ok(link) if link.is_symlink() => wrong(from, "is a broken symbolic link"),
            _ => told(from, &error),
        })?;
        let unusual = unusual_mode(metadata.mode()).filter(|_| self.modes == Modes::Unusual);
        if metadata.is_dir() {
            header.set_entry_type(EntryType::Directory);
            header.set_mode(unusual.unwrap_or(0o755));
            header.set_size(0);
            if let Some(builder) = &mut self.builder {
                builder.append_data(&mut header, to, io::empty())?;
            }
            return self.folder(from, to);
        }
        if !metadata.is_file() {
            return Err(wrong(from, "is neither a file nor a directory"));
        }
        self.survey.content_len = self.survey.content_len.saturating_add(metadata.len());
        let Some(builder) = &mut self.builder else {
            self.survey.files.push((to.to_owned(), metadata.mode() & 0o777));
            return Ok(());
        };
        let file = File::open(from).map_err(|error| told(from, &error))?;
        header.set_mode(unusual.unwrap_or(if metadata.mode() & 0o111 == 0 { 0o644 } else { 0o755 }));
        header.set_size(metadata.len());
        let mut content = file.take(metadata.len());
        builder.append_data(&mut header, to, &mut content)?;
        // The entry would be shorter than its header states.
        if content.limit() > 0 { Err(wrong(from, "was truncated while it was being read")) } else { Ok(()) }
    }
}

/// Whether a link at `path` in an archive cannot lead out of it. A `..` after a name could, if that name is a link.
fn stays_inside(path: &Path, target: &Path) -> bool {
    let mut parts = target.components().filter(|part| *part != Component::CurDir).peekable();
    let up = std::iter::from_fn(|| parts.next_if_eq(&Component::ParentDir)).count();
    up < path.components().count() && parts.all(|part| matches!(part, Component::Normal(_)))
}

fn wrong(path: &Path, what: &str) -> io::Error {
    io::Error::other(format!("`{}` {what}", path.display()))
}

fn told(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot read `{}`: {error}", path.display()))
}

/// A file, directory or symbolic link in an archive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Item {
    /// Relative to the packed directory.
    pub path: PathBuf,
    pub is_folder: bool,
    pub is_executable: bool,
    /// In bytes.
    pub len: u64,
    /// The target, if the item is a symbolic link.
    pub link: Option<PathBuf>,
    /// The [`unusual_mode`], if the archive has one.
    pub mode: Option<u32>,
}

/// Lists an archive without reading the contents.
pub fn items(archive: File) -> io::Result<Vec<Item>> {
    let mut archive = Archive::new(io::BufReader::new(archive));
    let entries = archive.entries_with_seek()?;
    entries.take(ENTRIES_MAX).map(|entry| item(&entry?)).collect()
}

/// Lists an archive with the BLAKE3 hash of each item's content. Directories and links have no content.
pub fn hashed_items(archive: impl Read) -> io::Result<Vec<(Item, [u8; 32])>> {
    let mut all = Vec::new();
    read(archive, |item, content| {
        all.push((item.clone(), *blake3::Hasher::new().update_reader(content)?.finalize().as_bytes()));
        Ok(())
    })?;
    Ok(all)
}

/// Calls `take` for each item of an archive, with its content.
pub fn read(archive: impl Read, mut take: impl FnMut(&Item, &mut dyn Read) -> io::Result<()>) -> io::Result<()> {
    for entry in Archive::new(archive).entries()?.take(ENTRIES_MAX) {
        let mut entry = entry?;
        take(&item(&entry)?, &mut entry)?;
    }
    Ok(())
}

fn item<R: Read>(entry: &tar::Entry<'_, R>) -> io::Result<Item> {
    let path = entry.path()?.into_owned();
    let (is_folder, link) = match entry.header().entry_type() {
        EntryType::Directory => (true, None),
        EntryType::Regular => (false, None),
        EntryType::Symlink => match entry.link_name()?.filter(|target| stays_inside(&path, target)) {
            Some(target) => (false, Some(target.into_owned())),
            None => return Err(wrong(&path, "in the archive is a symbolic link that leads out of it")),
        },
        _ => return Err(wrong(&path, "in the archive is not a file, a directory or a symbolic link")),
    };
    let is_executable = link.is_none() && entry.header().mode()? & 0o111 != 0;
    let mode = unusual_mode(entry.header().mode()?).filter(|_| link.is_none());
    Ok(Item { path, is_folder, is_executable, len: entry.size(), link, mode })
}

/// Unpacks an archive into an empty directory.
pub fn unpack(archive: impl Read, into: &Folder, marks: &Marks) -> io::Result<()> {
    let mut archive = Archive::new(archive);
    let mut folders: Vec<PathBuf> = Vec::new();
    for (number, entry) in archive.entries()?.enumerate() {
        let mut entry = entry?;
        if number >= ENTRIES_MAX {
            return Err(io::Error::other(format!(
                "the archive contains more than {ENTRIES_MAX} files and directories"
            )));
        }
        let Item { path, is_folder, is_executable, link, .. } = item(&entry)?;
        let (above, name) = into.descend(&path, None)?;
        if let Some(target) = link {
            copy::link(&target, (&above, name), marks.owner)?;
        } else if is_folder {
            above.enter(name, None)?;
            folders.push(path);
        } else {
            let mut file = above.create_file(name)?;
            io::copy(&mut entry, &mut file)?;
            marks.put_on_file(&file, is_executable)?;
        }
    }
    // Creating an entry changes its directory's modification time, so set the metadata last, innermost first.
    for path in folders.iter().rev() {
        marks.put_on_folder(&into.folder(path)?)?;
    }
    marks.put_on_folder(into)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::time::SystemTime;

    use super::*;

    const MARKS: Marks = Marks { owner: None, modes: (0o444, 0o555), time: SystemTime::UNIX_EPOCH };

    fn packed(root: &Path) -> Vec<u8> {
        let mut archive = Vec::new();
        pack(root, Links::Kept, &mut archive).unwrap();
        archive
    }

    #[test]
    fn a_folder_comes_back_as_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("site");
        fs::create_dir_all(root.join("a/empty")).unwrap();
        let long = "x".repeat(200);
        for (name, content) in
            [("a/index.html", "hello"), (&long, "long"), ("a/run.sh", "#!/bin/sh\n"), ("nothing", "")]
        {
            fs::write(root.join(name), content).unwrap();
        }
        fs::set_permissions(root.join("a/run.sh"), fs::Permissions::from_mode(0o750)).unwrap();
        fs::write(dir.path().join("outside"), "from outside").unwrap();
        symlink("../outside", root.join("link")).unwrap();
        let archive = packed(&root);
        assert_eq!(archive, packed(&root), "the same folder is the same archive");

        let back = dir.path().join("back");
        fs::create_dir(&back).unwrap();
        unpack(&archive[..], &Folder::open(&back).unwrap(), &MARKS).unwrap();
        let read = |name: &str| fs::read_to_string(back.join(name)).unwrap();
        assert_eq!(
            [read("a/index.html"), read(&long), read("link"), read("nothing")],
            ["hello", "long", "from outside", ""]
        );
        assert!(back.join("a/empty").is_dir() && !back.join("link").is_symlink());
        let mode = |name: &str| fs::metadata(back.join(name)).unwrap().mode() & 0o777;
        assert_eq!([mode("a/run.sh"), mode("a/index.html")], [0o555, 0o444]);
        assert_eq!(packed(&back), archive);
    }

    #[test]
    fn links_stay_links_unless_they_leave_the_folder() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("app");
        for folder in ["app/bin", "app/tool", "shared"] {
            fs::create_dir_all(dir.path().join(folder)).unwrap();
        }
        fs::write(root.join("tool/cli"), "cli").unwrap();
        fs::write(dir.path().join("shared/lib"), "lib").unwrap();
        let cli = Some("../tool/cli");
        let links = [
            ("bin/absolute", root.join("tool/cli"), cli),
            ("bin/broken", "../none".into(), Some("../none")),
            ("bin/chain", "plain".into(), Some("plain")),
            ("bin/detour", "../../app/tool/cli".into(), cli),
            ("bin/out", "../../shared/lib".into(), None),
            ("bin/plain", "../tool/cli".into(), cli),
            ("itself", ".".into(), Some(".")),
            ("shared", "../shared".into(), None),
        ];
        links.iter().for_each(|(name, target, _)| symlink(target, root.join(name)).unwrap());
        symlink("lib", dir.path().join("shared/alias")).unwrap();
        let back = dir.path().join("back");
        fs::create_dir(&back).unwrap();
        unpack(&packed(&root)[..], &Folder::open(&back).unwrap(), &MARKS).unwrap();
        for (name, _, stored) in links {
            assert_eq!(fs::read_link(back.join(name)).ok(), stored.map(PathBuf::from), "{name}");
        }
        let read = ["bin/chain", "bin/out", "shared/alias"].map(|name| fs::read_to_string(back.join(name)).unwrap());
        assert_eq!(read, ["cli", "lib", "lib"]);

        let hashed = hashed_items(&packed(&root)[..]).unwrap();
        let (item, hash) = hashed.last().unwrap();
        assert_eq!((item.path.as_path(), hash), (Path::new("tool/cli"), blake3::hash(b"cli").as_bytes()));
        assert!(survey(&root, Links::Kept, &mut |_, _| true).unwrap().has_links);
        assert!(!survey(&dir.path().join("shared"), Links::Followed, &mut |_, _| true).unwrap().has_links);
    }

    #[test]
    fn a_filter_leaves_out_entries_with_what_is_below_them() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("api/.git/.env")).unwrap();
        for name in [".env", ".gitignore", "api/.env.local"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        let found = survey(dir.path(), Links::Kept, &mut |path, is_folder| !is_folder && path != ".env").unwrap();
        assert_eq!(found.files.iter().map(|(path, _)| path).collect::<Vec<_>>(), [Path::new(".gitignore")]);
    }

    #[test]
    fn what_cannot_be_stored_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let refused = |name: &str| {
            let error = pack(&dir.path().join(name), Links::Followed, io::sink()).unwrap_err().to_string();
            assert!(error.contains(name), "{error}");
            error
        };
        for (name, to, said) in [("dangling", "nowhere", "broken symbolic link"), ("round", ".", "leads back")] {
            fs::create_dir(dir.path().join(name)).unwrap();
            symlink(to, dir.path().join(name).join("link")).unwrap();
            assert!(refused(name).contains(said), "{name}");
        }
        fs::create_dir(dir.path().join("device")).unwrap();
        symlink("/dev/null", dir.path().join("device/link")).unwrap();
        assert!(refused("device").contains("neither a file nor a directory"));
        assert!(refused("missing").contains("cannot read"));
    }

    #[test]
    fn nothing_is_unpacked_elsewhere() {
        let dir = tempfile::tempdir().unwrap();
        let entry = |path: &str, kind: EntryType, link: Option<&str>| {
            let mut header = Header::new_gnu();
            header.set_entry_type(kind);
            header.set_mode(0o644);
            header.set_size(1);
            // Set the name directly, because the library rejects such paths.
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            if let Some(link) = link {
                header.set_link_name(link).unwrap();
            }
            header.set_cksum();
            let mut archive = header.as_bytes().to_vec();
            archive.extend([b"x".as_slice(), &[0; 511], &[0; 1024]].concat());
            archive
        };
        let bad = [
            entry("../out", EntryType::Regular, None),
            entry("/tmp/narun-out", EntryType::Regular, None),
            entry("a/../../out", EntryType::Regular, None),
            entry("out", EntryType::Symlink, Some("/etc")),
            entry("a/out", EntryType::Symlink, Some("../../etc")),
            entry("a/out", EntryType::Symlink, Some("b/../../..")),
            entry("out", EntryType::Link, Some("/etc/passwd")),
            entry("out", EntryType::Char, None),
            entry("out", EntryType::GNUSparse, None),
        ];
        for (number, archive) in bad.iter().enumerate() {
            let into = dir.path().join(format!("inside-{number}"));
            fs::create_dir(&into).unwrap();
            assert!(unpack(&archive[..], &Folder::open(&into).unwrap(), &MARKS).is_err(), "{number}");
        }
        assert!(!dir.path().join("out").exists() && !Path::new("/tmp/narun-out").exists());
    }
}
