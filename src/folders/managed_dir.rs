//! Places files in a directory that a program also writes to. Shell.
//!
//! A list records the placed paths, and only those are later removed or overwritten. Other files that are in the way
//! are renamed, never deleted.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::archive::{self, Item};
use crate::beneath::{Entry, Folder, Owner};
use crate::copy::{self, Marks};
use crate::remove::remove_in;

/// The metadata of an empty file that serves as a mount point.
const MOUNT_POINT: Marks = Marks { owner: None, modes: (0o400, 0o400), time: std::time::SystemTime::UNIX_EPOCH };

/// A directory and the paths that were placed in it.
#[derive(Debug)]
pub struct ManagedDir {
    pub(crate) folder: Folder,
    /// The directory and name of the list.
    list: (Folder, &'static str),
    /// Placed at an earlier start.
    pub(crate) before: BTreeSet<PathBuf>,
    /// Wanted for this start.
    pub(crate) now: BTreeSet<PathBuf>,
    /// The paths that must keep their inodes.
    pinned: BTreeSet<PathBuf>,
}

/// Stored content.
#[derive(Clone, Copy, Debug)]
pub struct Stored<'a> {
    pub path: &'a Path,
    /// Its expected BLAKE3 hash.
    pub hash: &'a [u8; 32],
}

impl ManagedDir {
    /// `list` is the file that records what was placed in `folder`.
    pub fn open(folder: Folder, list: (Folder, &'static str)) -> io::Result<Self> {
        let before = read_list((&list.0, list.1))?;
        let paths = before.split(|byte| *byte == 0).filter(|path| !path.is_empty());
        let before = paths.map(|path| PathBuf::from(std::ffi::OsString::from_vec(path.to_vec()))).collect();
        Ok(Self { folder, list, before, now: BTreeSet::new(), pinned: BTreeSet::new() })
    }

    /// Opens a placed file or directory.
    pub fn entry(&self, path: &Path) -> io::Result<Entry> {
        self.folder.entry(path)
    }

    /// Declares a file, or a directory with these items, as wanted.
    pub fn expect(&mut self, path: &Path, items: &[Item]) {
        self.now.extend(items.iter().map(|item| path.join(&item.path)));
        self.now.insert(path.to_owned());
    }

    /// Declares the previously placed paths that `is_kept` accepts as wanted.
    pub fn keep(&mut self, is_kept: impl Fn(&Path) -> bool) {
        self.now.extend(self.before.iter().filter(|path| is_kept(path)).cloned());
    }

    /// Declares paths as the source or the mount point of a running program's mount. They are not removed, and files
    /// there are overwritten instead of replaced.
    pub fn pin(&mut self, paths: Vec<PathBuf>) {
        self.now.extend(paths.iter().cloned());
        self.pinned.extend(paths);
    }

    /// The wanted paths that are not below another one.
    pub fn wanted_tops(&self) -> Vec<PathBuf> {
        tops(&self.now)
    }

    /// The previously placed paths that are not below another one.
    pub fn placed_tops(&self) -> Vec<PathBuf> {
        tops(&self.before)
    }

    /// Removes previously placed paths that are not wanted.
    pub fn clear(&self) -> io::Result<()> {
        // Recorded before anything is placed: a crash must not leave unrecorded files.
        self.write(self.before.union(&self.now))?;
        // Remove the contents before their directory.
        for path in self.before.iter().rev().filter(|path| !self.now.contains(*path)) {
            let Some((above, name)) = self.folder.find(path) else { continue };
            match above.metadata(name) {
                // The directory stays if the program has put files in it.
                Some(found) if found.is_dir() => drop(above.remove_folder(name)),
                Some(_) => above.remove_file(name)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Records that everything is in place.
    pub fn finish(&self) -> io::Result<()> {
        self.write(self.now.iter())
    }

    fn write<'a>(&self, paths: impl Iterator<Item = &'a PathBuf>) -> io::Result<()> {
        let mut list = Vec::new();
        for path in paths {
            list.extend_from_slice(path.as_os_str().as_bytes());
            list.push(0);
        }
        write_list((&self.list.0, self.list.1), &list)
    }

    /// Places a file, unless an unchanged copy is there.
    pub fn file(&self, path: &Path, stored: Stored<'_>, is_executable: bool, marks: &Marks) -> io::Result<()> {
        if let Some(file) = self.pinned_file(path) {
            return copy::overwrite(stored.path, stored.hash, is_executable, &file, marks);
        }
        let (above, name) = self.way_to(path, false, marks)?;
        copy::file(stored.path, stored.hash, is_executable, (&above, name), marks)
    }

    /// Places the contents of an archive, except for unchanged copies from this or an earlier archive.
    pub fn folder(&self, path: &Path, stored: Stored<'_>, items: &[Item], marks: &Marks) -> io::Result<()> {
        let (above, name) = self.way_to(path, true, marks)?;
        self.enter(&above, name, path, marks)?;
        if items.is_empty() {
            return Ok(());
        }
        // The marks for an item, unless it is in place.
        let missing = |(item, digits): (&Item, u32)| {
            let found = self.folder.entry(path.join(&item.path)).ok();
            let marks = Marks { modes: item.mode.map_or(marks.modes, |mode| (mode, mode)), ..*marks };
            let marks = if item.is_folder { marks } else { marks.of_item(digits, found.as_ref().map(Entry::metadata)) };
            let is_placed = found.is_some_and(|found| match &item.link {
                Some(target) => found.link_target().is_ok_and(|found| found == *target),
                None if item.is_folder => found.metadata().is_dir() && marks.are_on_folder(found.metadata()),
                None => marks.are_on_file(found.metadata(), item.is_executable, item.len),
            });
            (!is_placed).then_some(marks)
        };
        let missing: Vec<Option<Marks>> = items.iter().zip(self.digits(path, stored, items)?).map(missing).collect();
        if missing.iter().all(Option::is_none) {
            return Ok(());
        }
        copy::check(stored.path, stored.hash)?;
        let mut missing = missing.into_iter();
        archive::read(BufReader::new(File::open(stored.path)?), |item, content| {
            let Some(marks) = missing.next().flatten() else { return Ok(()) };
            let whole = path.join(&item.path);
            if let Some(file) = self.pinned_file(&whole).filter(|_| !item.is_folder && item.link.is_none()) {
                return copy::write_in_place(content, item.is_executable, &file, &marks);
            }
            let (above, name) = self.way_to(&whole, item.is_folder, &marks)?;
            match &item.link {
                Some(target) => copy::link(target, (&above, name), marks.owner),
                None if item.is_folder => self.enter(&above, name, &whole, &marks),
                None => copy::write(content, item.is_executable, (&above, name), &marks),
            }
        })
    }

    /// The [digits](copy::digits_of) of each item of the archive at `path`. They are cached beside the list, so that a
    /// restart reads no content.
    fn digits(&self, path: &Path, stored: Stored<'_>, items: &[Item]) -> io::Result<Vec<u32>> {
        let name = format!("digits-{:.16}", blake3::hash(path.as_os_str().as_bytes()).to_hex().as_str());
        let cache = (&self.list.0, name.as_str());
        let cached = read_list(cache)?;
        if let Some(digits) = cached.strip_prefix(stored.hash).filter(|digits| digits.len() == 4 * items.len()) {
            return Ok(digits.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect());
        }
        copy::check(stored.path, stored.hash)?;
        let hashed = archive::hashed_items(BufReader::new(File::open(stored.path)?))?;
        let digits: Vec<u32> = hashed.iter().map(|(_, hash)| copy::digits_of(hash)).collect();
        let bytes = stored.hash.iter().copied().chain(digits.iter().flat_map(|digits| digits.to_le_bytes()));
        write_list(cache, &bytes.collect::<Vec<u8>>())?;
        Ok(digits)
    }

    /// Creates an empty file as a mount point, and opens it.
    pub fn mark(&self, path: &Path, owner: Owner) -> io::Result<Entry> {
        if let Some(file) = self.pinned_file(path) {
            return Ok(file);
        }
        let marks = Marks { owner, ..MOUNT_POINT };
        let (above, name) = self.way_to(path, false, &marks)?;
        if !above.metadata(name).is_some_and(|found| marks.are_on_file(&found, false, 0)) {
            copy::write(&mut io::empty(), false, (&above, name), &marks)?;
        }
        above.entry(name)?.regular()
    }

    /// Opens a mount point. A directory or a placed file is used as it is, because another run may be reading it.
    pub fn mount_point(&self, path: &Path, is_folder: bool, owner: Owner) -> io::Result<Entry> {
        if is_folder {
            let (above, name) = self.way_to(path, true, &Marks { owner, ..MOUNT_POINT })?;
            return above.enter(name, owner)?.as_entry();
        }
        let placed = self.folder.entry(path).and_then(Entry::regular).ok().filter(|_| self.before.contains(path));
        placed.map_or_else(|| self.mark(path, owner), Ok)
    }

    /// The file at a pinned path. A file with several hard links may be a file of the host.
    fn pinned_file(&self, path: &Path) -> Option<Entry> {
        let file = self.folder.entry(self.pinned.get(path)?).and_then(Entry::regular).ok()?;
        (file.metadata().nlink() == 1).then_some(file)
    }

    /// Opens the parent directory, creating it if necessary, and frees the name. The program's files are renamed, and
    /// placed entries of the wrong type are removed.
    fn way_to<'a>(&self, path: &'a Path, to_folder: bool, marks: &Marks) -> io::Result<(Folder, &'a OsStr)> {
        let (above, name) = self.folder.descend(path, marks.owner)?;
        let Some(found) = above.metadata(name) else { return Ok((above, name)) };
        let is_own = self.before.contains(path);
        match (found.is_dir(), to_folder) {
            (true, true) => {}
            // Empty unless the program has put files there.
            (true, false) if is_own && above.remove_folder(name).is_ok() => {}
            (false, true) if is_own => above.remove_file(name)?,
            (false, false) if is_own || marks.has_time(&found) => {}
            _ => above.set_aside(name, path)?,
        }
        Ok((above, name))
    }

    /// Creates a directory. A directory that the program created keeps its permissions.
    fn enter(&self, above: &Folder, name: &OsStr, path: &Path, marks: &Marks) -> io::Result<()> {
        let is_new = above.metadata(name).is_none();
        let folder = above.enter(name, marks.owner)?;
        if is_new || self.before.contains(path) { marks.put_on_folder(&folder) } else { Ok(()) }
    }
}

/// The paths that are not below another one. A directory sorts directly before its contents.
fn tops(paths: &BTreeSet<PathBuf>) -> Vec<PathBuf> {
    let mut tops: Vec<PathBuf> = Vec::new();
    for path in paths {
        if tops.last().is_none_or(|top| !path.starts_with(top)) {
            tops.push(path.clone());
        }
    }
    tops
}

/// Reads one of narun's own records. A missing record is empty.
pub(crate) fn read_list((folder, name): (&Folder, &str)) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match folder.entry(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        entry => drop(entry?.read()?.read_to_end(&mut bytes)?),
    }
    Ok(bytes)
}

pub(crate) fn write_list((folder, name): (&Folder, &str), bytes: &[u8]) -> io::Result<()> {
    remove_in(folder, name.as_ref())?;
    folder.create_file(name)?.write_all(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::time::{Duration, SystemTime};

    use super::*;

    struct Site {
        dir: tempfile::TempDir,
    }

    impl Site {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join("work")).unwrap();
            Self { dir }
        }

        fn at(&self, path: &str) -> PathBuf {
            self.dir.path().join("work").join(path)
        }

        fn read(&self, path: &str) -> String {
            fs::read_to_string(self.at(path)).unwrap_or_default()
        }

        /// Places a directory with the given files at `site` and a file at `conf`, each only if given.
        fn place(&self, site: Option<&[(&str, &str)]>, conf: Option<&str>, mode: u32) {
            let folder = Folder::open(&self.dir.path().join("work")).unwrap();
            let mut managed = ManagedDir::open(folder, (Folder::open(self.dir.path()).unwrap(), "list")).unwrap();
            let marks = |hash: &[u8; 32]| {
                let time = Duration::new(1, u32::from_le_bytes([hash[0], hash[1], 0, 0]));
                Marks { owner: None, modes: (mode, mode | 0o111), time: SystemTime::UNIX_EPOCH + time }
            };
            let archive = site.map(|files| {
                let original = self.dir.path().join("original");
                let _ = fs::remove_dir_all(&original);
                for (name, content) in files {
                    fs::create_dir_all(original.join(name).parent().unwrap()).unwrap();
                    match content.strip_prefix("-> ") {
                        Some(target) => symlink(target, original.join(name)).unwrap(),
                        None => fs::write(original.join(name), content).unwrap(),
                    }
                }
                let packed = self.dir.path().join("archive");
                archive::pack(&original, archive::Links::Kept, File::create(&packed).unwrap()).unwrap();
                packed
            });
            let file = conf.map(|content| {
                let path = self.dir.path().join("content");
                fs::write(&path, content).unwrap();
                path
            });
            let items = archive.as_ref().map(|path| archive::items(File::open(path).unwrap()).unwrap());
            let hash = |path: &PathBuf| *blake3::hash(&fs::read(path).unwrap()).as_bytes();
            if let Some(items) = &items {
                managed.expect(Path::new("site"), items);
            }
            if file.is_some() {
                managed.expect(Path::new("conf"), &[]);
            }
            managed.clear().unwrap();
            if let (Some(path), Some(items)) = (&archive, &items) {
                let hash = hash(path);
                managed.folder(Path::new("site"), Stored { path, hash: &hash }, items, &marks(&hash)).unwrap();
            }
            if let Some(path) = &file {
                let hash = hash(path);
                managed.file(Path::new("conf"), Stored { path, hash: &hash }, false, &marks(&hash)).unwrap();
            }
            managed.finish().unwrap();
        }
    }

    #[test]
    fn what_a_program_has_put_there_stays() {
        let site = Site::new();
        fs::create_dir(site.at("site")).unwrap();
        fs::write(site.at("site/db"), "precious").unwrap();
        fs::write(site.at("site/index"), "the program's").unwrap();
        fs::write(site.at("conf"), "state").unwrap();
        site.place(Some(&[("index", "one"), ("a/b", "b")]), Some("conf"), 0o444);
        let found = ["site/index", "site/db", "site/index.before", "site/a/b", "conf", "conf.before"]
            .map(|path| site.read(path));
        assert_eq!(found, ["one", "precious", "the program's", "b", "conf", "state"]);
        fs::write(site.at("site/a/new"), "new").unwrap();
        site.place(Some(&[("index", "two")]), None, 0o444);
        assert_eq!([site.read("site/index"), site.read("site/a/new"), site.read("conf")], ["two", "new", ""]);
        assert!(!site.at("site/a/b").exists());
        site.place(None, None, 0o444);
        assert_eq!([site.read("site/db"), site.read("site/a/new")], ["precious", "new"]);
        assert!(!site.at("site/index").exists() && site.at("site/index.before").exists());
    }

    #[test]
    fn what_the_program_changes_is_placed_again_and_the_rest_left_alone() {
        let site = Site::new();
        let files = [("index", "one"), ("a/b", "b")];
        site.place(Some(&files), None, 0o444);
        let inode = |path: &str| fs::metadata(site.at(path)).unwrap().ino();
        let before = (inode("site/index"), inode("site/a/b"));
        site.place(Some(&files), None, 0o444);
        assert_eq!((inode("site/index"), inode("site/a/b")), before);
        fs::remove_file(site.at("site/index")).unwrap();
        fs::write(site.at("site/index"), "changed").unwrap();
        site.place(Some(&files), None, 0o444);
        assert_eq!((site.read("site/index"), inode("site/a/b")), ("one".to_owned(), before.1));
        let mode = |path: &str| fs::metadata(site.at(path)).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode("site/a/b"), mode("site/a")), (0o444, 0o755));
        site.place(Some(&files), None, 0o400);
        assert_eq!((mode("site/a/b"), mode("site/a")), (0o400, 0o700), "other permissions are other files");
    }

    #[test]
    fn an_update_writes_only_the_files_that_changed() {
        let site = Site::new();
        site.place(Some(&[("index", "one"), ("a/b", "b")]), None, 0o444);
        let state = || fs::metadata(site.at("site/a/b")).map(|it| (it.ino(), it.modified().unwrap())).unwrap();
        let before = state();
        site.place(Some(&[("index", "two"), ("a/b", "b")]), None, 0o444);
        assert_eq!((site.read("site/index"), state()), ("two".to_owned(), before));
    }

    #[test]
    fn links_and_folders_take_each_others_place() {
        let site = Site::new();
        let linked = [("a", "-> b"), ("b/x", "x")];
        site.place(Some(&linked), None, 0o444);
        assert!(site.at("site/a").is_symlink() && site.read("site/a/x") == "x");
        site.place(Some(&[("a/x", "x"), ("b/x", "x")]), None, 0o444);
        assert!(!site.at("site/a").is_symlink() && site.read("site/a/x") == "x");
        site.place(Some(&linked), None, 0o444);
        assert!(site.at("site/a").is_symlink() && site.read("site/b/x") == "x");
        assert_eq!(fs::read_dir(site.at("site")).unwrap().count(), 2, "nothing was set aside");
    }

    #[test]
    fn files_and_folders_take_each_others_place() {
        let site = Site::new();
        site.place(Some(&[("conf/x", "x")]), Some("file"), 0o444);
        // A file replaces a directory, both at `site` and at `site/conf`.
        fs::rename(site.at("site"), site.at("kept")).unwrap();
        fs::write(site.at("site"), "a file").unwrap();
        site.place(Some(&[("conf", "a file now")]), None, 0o444);
        assert_eq!(site.read("site/conf"), "a file now");
        let outside = site.dir.path().join("outside");
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("db"), "precious").unwrap();
        fs::remove_dir_all(site.at("site")).unwrap();
        symlink(&outside, site.at("site")).unwrap();
        site.place(Some(&[("conf", "a file now")]), None, 0o444);
        assert!(site.at("site/conf").exists() && !outside.join("conf").exists(), "no link is followed");
    }
}
