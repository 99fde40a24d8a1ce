//! Fills a volume with a shared file or directory that its programs may change. Shell.
//!
//! The volume has the files in [`CONTENT`], and beside it a record of what was last written. A new version replaces or
//! removes only those files that are still as they were written, so no program loses a write.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io::{self, BufReader, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::archive::{self, Item};
use crate::beneath::{Entry, Folder};
use crate::copy::{self, Marks};
use crate::managed_dir::Stored;

/// The file or directory in the volume that programs see.
const CONTENT: &str = "content";

/// The hash of the whole upload, and then for each path a [`Written`] and the path, which ends with a zero byte.
const RECORD: &str = ".narun-upload";

/// The maximum size of a record in bytes: that of the largest archive, with long paths.
const RECORD_LEN_MAX: u64 = 64 << 20;

/// A shared file or directory.
#[derive(Clone, Copy)]
pub struct Upload<'a> {
    pub stored: Stored<'a>,
    pub is_folder: bool,
    pub is_executable: bool,
    pub marks: Marks,
}

/// What was written at a path.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Written {
    /// The hash of a file's content or of a link's target. That of a directory is zero.
    hash: [u8; 32],
    mode: u32,
}

type Record = BTreeMap<PathBuf, Written>;

/// Whether a volume was created for an upload. Programs see any other volume whole.
pub fn is_in(volume: &Folder) -> bool {
    volume.metadata(RECORD).is_some()
}

/// The file or directory that is mounted for a volume.
pub fn content(volume: &Folder) -> io::Result<Entry> {
    let entry = if is_in(volume) { volume.entry(CONTENT)? } else { volume.as_entry()? };
    if entry.metadata().is_dir() { Ok(entry) } else { entry.regular() }
}

impl Upload<'_> {
    /// Writes what has changed since the last call. Returns the paths that keep a program's version instead; that of a
    /// single file is empty.
    pub fn apply(&self, volume: &Folder) -> io::Result<Vec<PathBuf>> {
        let (whole, mut record) = read_record(volume)?;
        let identity = *blake3::Hasher::new()
            .update(self.stored.hash)
            .update(&self.mode_of(&self.top()).to_le_bytes())
            .finalize()
            .as_bytes();
        if whole == identity {
            return Ok(Vec::new());
        }
        let wanted = self.wanted()?;
        let is_outdated =
            |path: &PathBuf, old: &Written| wanted.get(path).is_none_or(|new| is_folder(new) != is_folder(old));
        for (path, old) in record.extract_if(.., |path, old| is_outdated(path, old)).collect::<Vec<_>>().iter().rev() {
            if let Some((above, name)) = volume.find(path).filter(|_| found(volume, path) == Some(old.hash)) {
                // A directory stays if a program has put files in it.
                if is_folder(old) { drop(above.remove_folder(name)) } else { above.remove_file(name)? }
            }
        }
        let mut kept: Vec<PathBuf> = Vec::new();
        self.each(|path, item, content| {
            let (old, new) = (record.get(path), wanted[path]);
            if old == Some(&new) || kept.iter().any(|outer| path.starts_with(outer)) {
                return Ok(());
            }
            if found(volume, path).is_some_and(|hash| hash != new.hash && old.is_none_or(|old| old.hash != hash)) {
                kept.push(path.to_owned());
                return Ok(());
            }
            record.insert(path.to_owned(), new);
            self.write(volume, path, item, content)
        })?;
        write_record(volume, if kept.is_empty() { identity } else { [0; 32] }, &record)?;
        Ok(kept.iter().map(|path| path.components().skip(1).collect()).collect())
    }

    /// The item of the upload itself.
    fn top(&self) -> Item {
        let Self { is_folder, is_executable, .. } = *self;
        Item { path: PathBuf::new(), is_folder, is_executable, len: 0, link: None, mode: None }
    }

    /// Calls `take` for each item, with its path in the volume and its content. Directories precede their contents.
    fn each(&self, mut take: impl FnMut(&Path, &Item, &mut dyn Read) -> io::Result<()>) -> io::Result<()> {
        let mut source = BufReader::new(File::open(self.stored.path)?);
        if !self.is_folder {
            return take(Path::new(CONTENT), &self.top(), &mut source);
        }
        take(Path::new(CONTENT), &self.top(), &mut io::empty())?;
        archive::read(source, |item, content| take(&Path::new(CONTENT).join(&item.path), item, content))
    }

    fn wanted(&self) -> io::Result<Record> {
        copy::check(self.stored.path, self.stored.hash)?;
        let mut wanted = Record::new();
        self.each(|path, item, content| {
            let hash = match &item.link {
                _ if item.is_folder => [0; 32],
                Some(target) => hash_of_link(target),
                None => hash_of(content)?,
            };
            wanted.insert(path.to_owned(), Written { hash, mode: self.mode_of(item) });
            Ok(())
        })?;
        Ok(wanted)
    }

    fn mode_of(&self, item: &Item) -> u32 {
        let (plain, executable) = self.marks.modes;
        item.mode.unwrap_or(if item.is_folder || item.is_executable { executable } else { plain })
    }

    fn write(&self, volume: &Folder, path: &Path, item: &Item, content: &mut dyn Read) -> io::Result<()> {
        let (above, name) = volume.descend(path, self.marks.owner)?;
        // An entrypoint may have given the files to another user.
        let owner = self.marks.owner.map(|own| above.metadata(name).map_or(own, |found| (found.uid(), found.gid())));
        let mode = self.mode_of(item);
        match &item.link {
            Some(target) => copy::link(target, (&above, name), owner),
            None if item.is_folder => above.enter(name, owner)?.reopen()?.set_permissions(Permissions::from_mode(mode)),
            None => copy::write(content, false, (&above, name), &Marks { owner, modes: (mode, mode), ..self.marks }),
        }
    }
}

fn is_folder(written: &Written) -> bool {
    written.hash == [0; 32]
}

fn hash_of(content: impl Read) -> io::Result<[u8; 32]> {
    Ok(*blake3::Hasher::new().update_reader(content)?.finalize().as_bytes())
}

fn hash_of_link(target: &Path) -> [u8; 32] {
    blake3::derive_key("narun link", target.as_os_str().as_bytes())
}

/// The hash of what is at a path. Whatever cannot be read has one that no upload has.
fn found(volume: &Folder, path: &Path) -> Option<[u8; 32]> {
    let hash = |entry: Entry| match entry.metadata() {
        found if found.is_dir() => Ok([0; 32]),
        found if found.is_symlink() => entry.link_target().map(|target| hash_of_link(&target)),
        _ => hash_of(entry.read()?),
    };
    match volume.entry(path).and_then(hash) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        hash => Some(hash.unwrap_or([0xff; 32])),
    }
}

fn read_record(volume: &Folder) -> io::Result<([u8; 32], Record)> {
    let mut bytes = Vec::new();
    if is_in(volume) {
        volume.entry(RECORD)?.read()?.take(RECORD_LEN_MAX).read_to_end(&mut bytes)?;
    }
    let (whole, mut rest) = bytes.split_first_chunk().unwrap_or((&[0; 32], &[]));
    let entries = std::iter::from_fn(|| {
        let (hash, after) = rest.split_first_chunk()?;
        let (mode, after) = after.split_first_chunk()?;
        let end = after.iter().position(|byte| *byte == 0)?;
        rest = &after[end + 1..];
        Some((
            PathBuf::from(OsStr::from_bytes(&after[..end])),
            Written { hash: *hash, mode: u32::from_le_bytes(*mode) },
        ))
    });
    Ok((*whole, entries.collect()))
}

fn write_record(volume: &Folder, whole: [u8; 32], record: &Record) -> io::Result<()> {
    let mut bytes = whole.to_vec();
    for (path, Written { hash, mode }) in record {
        bytes.extend([hash, &mode.to_le_bytes()[..], path.as_os_str().as_bytes(), &[0]].concat());
    }
    // After a crash, the record must not claim files that the disk lacks.
    nix::unistd::syncfs(volume.reopen()?)?;
    let marks = Marks { owner: None, modes: (0o600, 0o600), time: std::time::UNIX_EPOCH };
    copy::write(&mut &bytes[..], false, (volume, RECORD.as_ref()), &marks)?;
    volume.entry(RECORD)?.read()?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::archive::{Links, Modes};

    /// Uploads a directory with these files to the volume in `dir`. Returns the paths that were left alone.
    fn upload(dir: &Path, files: &[(&str, &str)]) -> Vec<PathBuf> {
        let (source, packed) = (tempfile::tempdir().unwrap(), dir.join("archive"));
        for (name, text) in files {
            let path = source.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            fs::set_permissions(path, Permissions::from_mode(if *name == "key" { 0o600 } else { 0o664 })).unwrap();
        }
        let sink = File::create(&packed).unwrap();
        archive::pack_only(source.path(), (Links::Kept, Modes::Unusual), &mut |_, _| true, sink).unwrap();
        let hash = hash_of(File::open(&packed).unwrap()).unwrap();
        let marks = Marks { owner: None, modes: (0o644, 0o755), time: std::time::UNIX_EPOCH };
        let upload =
            Upload { stored: Stored { path: &packed, hash: &hash }, is_folder: true, is_executable: false, marks };
        upload.apply(&Folder::open(dir).unwrap()).unwrap()
    }

    #[test]
    fn a_new_version_overwrites_nothing_that_a_program_has_written() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(CONTENT).join(name);
        let read = |name: &str| fs::read_to_string(at(name)).unwrap_or_else(|_| "-".to_owned());
        let names = ["key", "plain", "edited", "both", "deleted", "old/a", "old/edited", "own"];
        assert!(upload(dir.path(), &names[..7].iter().map(|name| (*name, "1")).collect::<Vec<_>>()).is_empty());
        assert_eq!(["key", "plain"].map(|name| at(name).metadata().unwrap().mode() & 0o777), [0o600, 0o644]);
        ["edited", "both", "old/edited", "own"].iter().for_each(|name| fs::write(at(name), "mine").unwrap());
        fs::remove_file(at("deleted")).unwrap();

        let second = [("key", "1"), ("plain", "2"), ("edited", "1"), ("both", "2"), ("deleted", "1"), ("own", "2")];
        for _ in 0..2 {
            assert_eq!(upload(dir.path(), &second), ["both", "own"].map(PathBuf::from));
            assert_eq!(names.map(read), ["1", "2", "mine", "mine", "-", "-", "mine", "mine"]);
        }
        ["both", "own"].iter().for_each(|name| fs::remove_file(at(name)).unwrap());
        assert!(upload(dir.path(), &second).is_empty());
        assert_eq!(["both", "own"].map(read), ["2", "2"]);
    }

    #[test]
    fn a_link_of_a_program_leads_no_write_out_of_the_volume() {
        let (dir, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        upload(dir.path(), &[("conf/a", "1")]);
        let conf = dir.path().join(CONTENT).join("conf");
        fs::remove_dir_all(&conf).and_then(|()| std::os::unix::fs::symlink(outside.path(), &conf)).unwrap();
        assert_eq!(upload(dir.path(), &[("conf/a", "2")]), [PathBuf::from("conf/a")]);
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }
}
