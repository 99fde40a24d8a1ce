//! Output files that commands write. Shell.
//!
//! A regular file is written under a temporary name and then renamed, so it is either complete or absent. Other file
//! types are never replaced: symbolic links are followed, and devices and pipes are written to.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// A file that is being written.
pub(crate) struct OutputFile {
    file: File,
    /// For a regular file: the temporary path, the final path and the permissions.
    renamed: Option<(PathBuf, PathBuf, u32)>,
}

impl OutputFile {
    /// `mode` sets the permissions of a regular file.
    pub(crate) fn open(path: &Path, mode: u32) -> io::Result<Self> {
        let place = match fs::canonicalize(path) {
            Ok(place) if !fs::metadata(&place)?.is_file() => {
                // Opening a directory for writing fails here.
                return Ok(Self { file: OpenOptions::new().write(true).open(place)?, renamed: None });
            }
            Ok(place) => place,
            // A dangling symbolic link.
            Err(_) if fs::symlink_metadata(path).is_ok_and(|found| found.is_symlink()) => {
                let file = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(path)?;
                return Ok(Self { file, renamed: None });
            }
            Err(_) => path.to_owned(),
        };
        let unfinished = place.with_file_name(format!(".narun-{}", std::process::id()));
        // Only the owner can read the file until it is complete.
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
        Ok(Self { file, renamed: Some((unfinished, place, mode)) })
    }

    /// Moves the file to its final path.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        let Some((unfinished, place, mode)) = &self.renamed else { return self.file.flush() };
        self.file.set_permissions(Permissions::from_mode(*mode))?;
        self.file.sync_all()?;
        fs::rename(unfinished, place)?;
        self.renamed = None;
        Ok(())
    }
}

impl Write for OutputFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for OutputFile {
    fn drop(&mut self) {
        if let Some((unfinished, ..)) = &self.renamed {
            let _ = fs::remove_file(unfinished);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileTypeExt, symlink};

    use nix::sys::stat::Mode;
    use nix::unistd::mkfifo;

    use super::*;

    fn write(path: &Path, text: &str) -> io::Result<()> {
        let mut target = OutputFile::open(path, 0o640)?;
        target.write_all(text.as_bytes())?;
        target.finish()
    }

    #[test]
    fn a_regular_file_is_replaced_when_it_is_whole() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "old").unwrap();
        let mut unfinished = OutputFile::open(&path, 0o640).unwrap();
        unfinished.write_all(b"new").unwrap();
        drop(unfinished);
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
        write(&path, "new").unwrap();
        assert_eq!(
            (fs::read_to_string(&path).unwrap().as_str(), fs::read_dir(dir.path()).unwrap().count()),
            ("new", 1)
        );
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o640);
        assert!(write(dir.path(), "x").is_err());
    }

    #[test]
    fn links_and_pipes_stay_what_they_are() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::write(at("real"), "old").unwrap();
        symlink("real", at("link")).unwrap();
        symlink("later", at("early")).unwrap();
        write(&at("link"), "new").unwrap();
        write(&at("early"), "first").unwrap();
        assert!(fs::symlink_metadata(at("link")).unwrap().is_symlink());
        assert_eq!(fs::read_to_string(at("real")).unwrap(), "new");
        assert_eq!(fs::read_to_string(at("later")).unwrap(), "first");

        mkfifo(&at("pipe"), Mode::S_IRWXU).unwrap();
        let reader = std::thread::spawn({
            let pipe = at("pipe");
            move || fs::read_to_string(pipe).unwrap()
        });
        write(&at("pipe"), "through").unwrap();
        assert_eq!(reader.join().unwrap(), "through");
        assert!(fs::symlink_metadata(at("pipe")).unwrap().file_type().is_fifo());
    }
}
