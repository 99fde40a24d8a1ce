//! Packs and unpacks artifacts and caches. Shell over the `tar` crate.
//!
//! Links, modes and times are preserved, so that build outputs keep working. An archive is unpacked as the step's user
//! and in its sandbox, and the crate writes nothing outside the directory.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

use tar::{Archive, Builder, Header};

use narun_core::shell_error::ShellError;
use narun_core::temporary;

use crate::conflicts;
use crate::selection::{Selection, is_storable};

/// What happens to a file that is in both the directory and the archive.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Existing {
    Replace,
    Keep,
}

/// Packs files, unless they contain more than `len_max` bytes.
pub(crate) fn pack(selection: &Selection, archive: &Path, len_max: u64) -> io::Result<()> {
    let len = selection.size();
    if len > len_max {
        return Err(io::Error::other(format!("the files contain {len} bytes; the limit is {len_max}")));
    }
    let mut builder = Builder::new(BufWriter::new(File::create(archive)?));
    builder.follow_symlinks(false);
    for (path, file) in selection.files.iter().filter(|(_, file)| is_storable(file)) {
        let added = if file.is_symlink() {
            let mut header = Header::new_gnu();
            header.set_metadata(file);
            selection.target(path).and_then(|target| builder.append_link(&mut header, path, target))
        } else {
            builder.append_path_with_name(selection.base.join(path), path)
        };
        added.map_err(|error| io::Error::new(error.kind(), format!("`{}`: {error}", path.display())))?;
    }
    builder.into_inner()?.flush()
}

/// Unpacks an archive. Files lose their setuid and setgid bits, which would give the author of the archive the rights
/// of this step's user.
pub(crate) fn unpack(archive: &File, to: &Path, existing: Existing) -> io::Result<()> {
    let mut archive = Archive::new(BufReader::new(archive));
    let mut directories = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        if existing == Existing::Keep && to.join(entry.path()?).symlink_metadata().is_ok() {
            continue;
        }
        if entry.header().entry_type().is_dir() {
            directories.push(entry);
        } else {
            entry.unpack_in(to)?;
        }
    }
    // A directory gets its mode after its content has been written, because it may be read-only.
    for mut directory in directories.into_iter().rev() {
        directory.set_preserve_permissions(true);
        directory.unpack_in(to)?;
    }
    Ok(())
}

/// Unpacks all archives in `archives` into the current directory, in name order. Existing files are overwritten. A
/// conflict between archives is an error, because one file would be lost silently.
pub(crate) fn unpack_all(archives: &Path) -> Result<(), ShellError> {
    let failed = |error: &io::Error| temporary!("cannot unpack the artifacts of earlier steps: {error}");
    let list = || fs::read_dir(archives)?.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<Vec<_>>>();
    let mut all = list().map_err(|error| failed(&error))?;
    all.sort_unstable();
    if all.len() > 1 {
        conflicts::check(&conflicts::listings(&all).map_err(|error| failed(&error))?)?;
    }
    let take = |archive: PathBuf| {
        unpack(&File::open(&archive)?, Path::new("."), Existing::Replace)?;
        // Remove the archive so that its files do not take space twice.
        fs::remove_file(archive)
    };
    all.into_iter().try_for_each(take).map_err(|error| failed(&error))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::selection::tests::{made_by, select};

    #[test]
    fn links_and_the_modes_of_directories_arrive_in_another_directory() {
        let from = made_by(
            "mkdir real shared; echo x >real/app; chmod 4755 real/app; chmod 3775 shared; mkfifo shared/pipe
             ln -s $PWD/real result",
        );
        let to = tempfile::tempdir().unwrap();
        let at = |path: &str| to.path().join(path);
        pack(&select(from.path(), "result,shared"), &at("archive"), 1 << 20).unwrap();
        drop(from);
        unpack(&File::open(at("archive")).unwrap(), to.path(), Existing::Replace).unwrap();
        let mode = |path: &str| fs::metadata(at(path)).unwrap().mode() & 0o7777;
        assert_eq!((mode("result/app"), mode("shared"), at("shared/pipe").exists()), (0o755, 0o3775, false));
    }

    #[test]
    fn the_size_of_files_is_checked_without_their_holes() {
        // Random bytes, because some file systems compress.
        let dir = made_by("truncate -s 1G sparse; head -c 65536 /dev/urandom >plain; sync plain");
        let packed = |len_max| pack(&select(dir.path(), "sparse,plain"), &dir.path().join("archive"), len_max);
        assert!(packed(1 << 20).is_ok() && packed(1 << 10).is_err());
    }
}
