//! Packs and unpacks the artifacts that steps pass to later steps. Shell over the `tar` crate.
//!
//! Links, modes and times are preserved, so that build outputs keep working. An archive is unpacked as the step's user
//! and in its sandbox, and the crate writes nothing outside the directory.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, BufReader, BufWriter, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use glob::{MatchOptions, Pattern};
use tar::{Archive, Builder};

use narun_spec::workflow::recipe::ARCHIVE_LEN_MAX;

use crate::conflicts;

/// Returns the paths in the current directory that match the patterns, and the patterns without a match.
pub(crate) fn find(patterns: &[String]) -> Result<(Vec<PathBuf>, Vec<&str>), String> {
    let (mut paths, mut missing) = (Vec::new(), Vec::new());
    for pattern in patterns {
        let found = matching(pattern).map_err(|error| format!("cannot search for `{pattern}`: {error}"))?;
        if found.is_empty() {
            missing.push(pattern.as_str());
        }
        paths.extend(found);
    }
    paths.sort_unstable();
    paths.dedup();
    Ok((paths, missing))
}

/// Packs files and directories, given relative to the current directory.
pub(crate) fn pack(paths: &[PathBuf], archive: &Path) -> Result<(), String> {
    let write = || -> io::Result<()> {
        check_size(paths, ARCHIVE_LEN_MAX)?;
        let mut builder = Builder::new(BufWriter::new(File::create(archive)?));
        builder.follow_symlinks(false);
        for path in paths {
            let is_folder = fs::symlink_metadata(path)?.is_dir();
            let added = if is_folder { builder.append_dir_all(path, path) } else { builder.append_path(path) };
            added.map_err(|error| io::Error::new(error.kind(), format!("`{}`: {error}", path.display())))?;
        }
        builder.into_inner()?.flush()
    };
    write().map_err(|error| format!("cannot store its `artifacts`: {error}"))
}

/// Fails if the files contain more than `len_max` bytes. Holes do not count, because the archive omits them.
fn check_size(paths: &[PathBuf], len_max: u64) -> io::Result<()> {
    let files = walk(paths.to_vec()).into_values().filter(Metadata::is_file);
    match files.map(|file| file.len().min(file.blocks() * 512)).sum::<u64>() {
        len if len > len_max => Err(io::Error::other(format!("they contain {len} bytes; the limit is {len_max}"))),
        _ => Ok(()),
    }
}

/// The files and directories that match a pattern.
fn matching(pattern: &str) -> io::Result<Vec<PathBuf>> {
    let path: PathBuf = Path::new(pattern).components().filter(|part| *part != Component::CurDir).collect();
    if path.as_os_str().is_empty() {
        return fs::read_dir(".")?.map(|entry| entry.map(|entry| entry.file_name().into())).collect();
    }
    // Try the literal path first, because a file name may contain glob characters.
    if fs::symlink_metadata(&path).is_ok() {
        return Ok(vec![path]);
    }
    let pattern = Pattern::new(&path.to_string_lossy()).map_err(io::Error::other)?;
    let mut found = Vec::new();
    look(&literal_prefix(&path), &pattern, &mut found);
    Ok(found)
}

/// The components of a pattern before the first component with a wildcard.
pub(crate) fn literal_prefix(pattern: &Path) -> PathBuf {
    let is_literal = |part: &Component<'_>| !part.as_os_str().to_string_lossy().contains(['*', '?', '[']);
    pattern.components().take_while(is_literal).collect()
}

/// The metadata of the paths and of everything below them. Skips unreadable entries and follows no symbolic links.
pub(crate) fn walk(mut paths: Vec<PathBuf>) -> BTreeMap<PathBuf, Metadata> {
    let mut found = BTreeMap::new();
    while let Some(path) = paths.pop() {
        let Ok(metadata) = fs::symlink_metadata(&path) else { continue };
        if metadata.is_dir() {
            paths.extend(fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path()));
        }
        found.insert(path, metadata);
    }
    found
}

/// Adds the matches in a directory tree. Symbolic links are not followed, because they may loop or lead outside the
/// step's files.
fn look(folder: &Path, pattern: &Pattern, found: &mut Vec<PathBuf>) {
    /// Match like a shell.
    const OPTIONS: MatchOptions =
        MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: true };
    let here = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
    // Skip unreadable directories.
    for entry in fs::read_dir(here).into_iter().flatten().flatten() {
        let path = folder.join(entry.file_name());
        if pattern.matches_path_with(&path, OPTIONS) {
            found.push(path);
        } else if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            look(&path, pattern, found);
        }
    }
}

/// Unpacks all archives in `archives` into the current directory, in name order. Existing files are overwritten. A
/// conflict between archives is an error, because one file would be lost silently.
pub(crate) fn unpack_all(archives: &Path) -> Result<(), String> {
    let failed = |error: &io::Error| format!("cannot unpack the artifacts of earlier steps: {error}");
    let list = || fs::read_dir(archives)?.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<Vec<_>>>();
    let mut all = list().map_err(|error| failed(&error))?;
    all.sort_unstable();
    if all.len() > 1 {
        conflicts::check(&conflicts::listings(&all).map_err(|error| failed(&error))?)?;
    }
    let unpack = |archive: PathBuf| {
        Archive::new(BufReader::new(File::open(&archive)?)).unpack(".")?;
        // Remove the archive so that its files do not take space twice.
        fs::remove_file(archive)
    };
    all.into_iter().try_for_each(unpack).map_err(|error| failed(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_find_what_shells_find() {
        let dir = tempfile::tempdir().unwrap();
        for path in ["a/b/r.xml", "a/r.xml", "r.xml", "a/.hidden/r.xml", "a/.cov.1", "a/.cov.2", "a/x [1]"] {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        std::os::unix::fs::symlink("..", dir.path().join("a/up")).unwrap();
        let found = |pattern: &str| {
            let mut found = Vec::new();
            look(
                &dir.path().join("a"),
                &Pattern::new(&dir.path().join(pattern).to_string_lossy()).unwrap(),
                &mut found,
            );
            found.sort_unstable();
            let names = found.iter().map(|path| path.strip_prefix(dir.path()).unwrap().display().to_string());
            names.collect::<Vec<_>>()
        };
        assert_eq!(found("a/**/*.xml"), ["a/b/r.xml", "a/r.xml"]);
        assert_eq!(found("a/*.xml"), ["a/r.xml"]);
        assert_eq!(found("a/.cov.*"), ["a/.cov.1", "a/.cov.2"]);
        assert_eq!(found("a/.*"), ["a/.cov.1", "a/.cov.2", "a/.hidden"]);
        assert_eq!(found("a/[u]*"), ["a/up"]);
    }

    #[test]
    fn the_size_of_artifacts_is_checked_without_their_holes() {
        let dir = tempfile::tempdir().unwrap();
        File::create(dir.path().join("sparse")).unwrap().set_len(1 << 30).unwrap();
        // Random bytes, because some file systems compress.
        let mut content = vec![0; 64 << 10];
        blake3::Hasher::new().finalize_xof().fill(&mut content);
        let mut file = File::create(dir.path().join("plain")).unwrap();
        file.write_all(&content).and_then(|()| file.sync_all()).unwrap();
        let paths = [dir.path().to_owned()];
        assert!(check_size(&paths, 1 << 20).is_ok() && check_size(&paths, 1 << 10).is_err());
    }
}
