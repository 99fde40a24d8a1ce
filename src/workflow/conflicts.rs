//! Detects artifacts of different steps that have the same path but differ. Shell.
//!
//! A step that received both would silently lose one of them. In a cluster, the archives of the steps are compared. In
//! a local run, all steps share one directory, so the files that each step wrote are listed when the step finishes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use tar::{Archive, Entry, EntryType};

use narun_core::permanent;
use narun_core::shell_error::ShellError;

use crate::selection::{Selection, literal_prefix};

/// The artifacts of one step, by path.
#[derive(Clone, Debug, Default)]
pub struct Listing(BTreeMap<PathBuf, Content>);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Content {
    Directory,
    /// A file, sparse or not, and its hash if the file was read.
    File(Option<blake3::Hash>),
    SymbolicLink(PathBuf),
    HardLink(PathBuf),
}

/// Fails if two listings have different content at the same path.
pub fn check<'a>(listings: impl IntoIterator<Item = &'a Listing>) -> Result<(), ShellError> {
    let mut known = BTreeMap::new();
    for (path, content) in listings.into_iter().flat_map(|listing| &listing.0) {
        if *known.entry(path).or_insert(content) != content {
            return Err(permanent!(
                "several steps in `artifacts-from` produced different versions of `{}`: use a distinct name in each, \
                 for example with `$NARUN_MATRIX_...`",
                path.display()
            ));
        }
    }
    Ok(())
}

/// Lists archives. Only files whose path occurs in several archives are read.
pub(crate) fn listings(archives: &[PathBuf]) -> io::Result<Vec<Listing>> {
    let list = |hashed: &BTreeSet<PathBuf>| -> io::Result<Vec<Listing>> {
        archives.iter().map(|archive| Listing::of_archive(archive, hashed)).collect()
    };
    let (mut seen, mut shared) = (BTreeSet::new(), BTreeSet::new());
    for path in list(&BTreeSet::new())?.into_iter().flat_map(|listing| listing.0.into_keys()) {
        shared.extend(seen.replace(path));
    }
    list(&shared)
}

impl Listing {
    fn of_archive(archive: &Path, hashed: &BTreeSet<PathBuf>) -> io::Result<Self> {
        let mut listing = Self::default();
        let mut archive = Archive::new(BufReader::new(File::open(archive)?));
        for entry in archive.entries_with_seek()? {
            let entry = entry?;
            let path = normalized(&entry.path()?);
            let content = match entry.header().entry_type() {
                EntryType::Directory => Content::Directory,
                EntryType::Symlink => Content::SymbolicLink(link_target(&entry)?),
                EntryType::Link => Content::HardLink(normalized(&link_target(&entry)?)),
                // Every other type is unpacked as a file.
                _ => Content::File(hashed.contains(&path).then(|| hash(entry)).transpose()?),
            };
            listing.add(path, content);
        }
        Ok(listing)
    }

    /// Also adds the parent directories, which a pattern such as `dist/*` does not match but unpacking creates.
    fn add(&mut self, path: PathBuf, content: Content) {
        for parent in path.ancestors().skip(1) {
            self.0.entry(parent.to_owned()).or_insert(Content::Directory);
        }
        self.0.insert(path, content);
    }
}

fn link_target(entry: &Entry<'_, impl Read>) -> io::Result<PathBuf> {
    Ok(entry.link_name()?.unwrap_or_default().into_owned())
}

fn hash(content: impl Read) -> io::Result<blake3::Hash> {
    Ok(blake3::Hasher::new().update_reader(content)?.finalize())
}

/// Removes the components that unpacking ignores, so that `./out` equals `out`.
fn normalized(path: &Path) -> PathBuf {
    path.components().filter(|part| !matches!(part, Component::CurDir | Component::RootDir)).collect()
}

/// Whether two lists of patterns can match the same file.
pub fn may_overlap(first: &[String], second: &[String]) -> bool {
    let prefix = |pattern: &String| literal_prefix(&normalized(Path::new(pattern)));
    first
        .iter()
        .map(prefix)
        .any(|one| second.iter().map(prefix).any(|other| one.starts_with(&other) || other.starts_with(&one)))
}

/// The files that match a step's patterns before the step runs locally. Other steps or earlier runs wrote them.
pub struct Baseline<'a> {
    patterns: &'a [String],
    files: BTreeMap<PathBuf, Metadata>,
}

impl<'a> Baseline<'a> {
    /// Records the matches of the patterns in the current directory.
    pub fn record(patterns: &'a [String]) -> Self {
        Self { patterns, files: Selection::of(Path::new("."), patterns).map(|found| found.files).unwrap_or_default() }
    }

    /// Lists the matches that were created or changed since the baseline was recorded.
    pub fn changes(&self) -> Listing {
        let version = |file: &Metadata| (file.ino(), file.len(), file.ctime(), file.ctime_nsec());
        let mut listing = Listing::default();
        for (path, file) in Self::record(self.patterns).files {
            if self.files.get(&path).map(version) == Some(version(&file)) {
                continue;
            }
            let content = if file.is_dir() {
                Content::Directory
            } else if file.is_symlink() {
                Content::SymbolicLink(fs::read_link(&path).unwrap_or_default())
            } else {
                // Opening a named pipe would block.
                Content::File(file.is_file().then(|| File::open(&path).and_then(hash).ok()).flatten())
            };
            listing.add(path, content);
        }
        listing
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use tar::{Builder, Header};

    use super::*;

    /// An entry of a test archive, with its path and its content or target.
    #[derive(Clone, Copy, Debug)]
    enum Item {
        Plain(&'static str, &'static str),
        Sparse(&'static str, &'static str),
        Symbolic(&'static str, &'static str),
        Hard(&'static str, &'static str),
        Directory(&'static str),
    }
    use Item::{Directory, Hard, Plain, Sparse, Symbolic};

    fn write_archive(archive: &Path, item: Item) {
        let mut builder = Builder::new(File::create(archive).unwrap());
        builder.follow_symlinks(false);
        let source = archive.with_extension("source");
        match item {
            Plain(_, text) | Sparse(_, text) => fs::write(&source, text).unwrap(),
            Symbolic(_, target) => symlink(target, &source).unwrap(),
            Directory(_) => fs::create_dir(&source).unwrap(),
            Hard(..) => {}
        }
        if let Sparse(..) = item {
            File::options().write(true).open(&source).unwrap().set_len(1 << 20).unwrap();
        }
        match item {
            Hard(path, target) => {
                let mut header = Header::new_gnu();
                header.set_entry_type(EntryType::Link);
                header.set_size(0);
                builder.append_link(&mut header, path, target).unwrap();
            }
            Plain(path, _) | Sparse(path, _) | Symbolic(path, _) | Directory(path) => {
                builder.append_path_with_name(&source, path).unwrap();
            }
        }
        builder.finish().unwrap();
    }

    fn compared(first: Item, second: Item) -> Result<(), ShellError> {
        let dir = tempfile::tempdir().unwrap();
        let archives = [dir.path().join("0"), dir.path().join("1")];
        write_archive(&archives[0], first);
        write_archive(&archives[1], second);
        check(&listings(&archives).unwrap())
    }

    #[test]
    fn different_entries_of_any_type_at_one_path_conflict() {
        let items = [
            Plain("out", "a"),
            Plain("./out", "b"),
            Sparse("out", "a"),
            Sparse("out", "b"),
            Symbolic("out", "a"),
            Symbolic("out", "b"),
            Hard("out", "a"),
            Hard("out", "b"),
            Directory("out"),
        ];
        for (i, first) in items.into_iter().enumerate() {
            for (j, second) in items.into_iter().enumerate() {
                match compared(first, second) {
                    Ok(()) => assert_eq!(i, j, "{first:?} and {second:?}"),
                    Err(error) => {
                        assert!(i != j && error.to_string().contains("`out`"), "{first:?} and {second:?}: {error}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_parent_directory_conflicts_only_with_other_types() {
        let inner = Plain("out/deep/a", "a");
        for other in [Plain("out", "a"), Symbolic("out", "elsewhere")] {
            assert!(compared(inner, other).unwrap_err().to_string().contains("`out`"), "{other:?}");
        }
        for other in [Directory("out"), Plain("out/deep/b", "b")] {
            assert_eq!(compared(inner, other), Ok(()), "{other:?}");
        }
    }

    #[test]
    fn a_local_step_lists_only_the_files_that_it_wrote() {
        let dir = tempfile::tempdir().unwrap();
        let patterns = [dir.path().display().to_string()];
        let step = |name: &str, text: &str| {
            let baseline = Baseline::record(&patterns);
            fs::write(dir.path().join(name), text).unwrap();
            baseline.changes()
        };
        fs::write(dir.path().join("b"), "from an earlier run").unwrap();
        let (first, second) = (step("a", "1"), step("b", "2"));
        assert_eq!(check([&first, &second]), Ok(()));
        assert!(check([&first, &step("a", "other")]).unwrap_err().to_string().contains("/a`"));
    }

    #[test]
    fn patterns_overlap_unless_their_literal_prefixes_differ() {
        let overlap = |first: &str, second: &str| may_overlap(&[first.to_owned()], &[second.to_owned()]);
        assert!(overlap("out", "./out") && overlap("dist", "dist/a") && overlap("*.xml", "a") && overlap(".", "a"));
        assert!(!overlap("dist/a", "dist/b") && !overlap("a/*", "b/*") && !may_overlap(&[], &[".".to_owned()]));
    }
}
