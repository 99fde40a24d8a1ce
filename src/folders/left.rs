//! Files that a program has left in its working directory. Shell.

use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;

/// Opens a file that a job left in its working directory or in a subdirectory. The job's user could have replaced
/// either path component, so symlinks are not followed, and files with several hard links are rejected.
pub fn open_left(work_dir: &Path, place: &str) -> io::Result<File> {
    let mut opened = File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(work_dir)?;
    let (folder, name) = place.split_once('/').unwrap_or((".", place));
    for (name, flags) in [(folder, OFlag::O_DIRECTORY), (name, OFlag::O_NONBLOCK)] {
        let flags = flags | OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        opened = openat(&opened, name, flags, Mode::empty())?.into();
    }
    let metadata = opened.metadata()?;
    match metadata.is_file() && metadata.nlink() == 1 {
        true => Ok(opened),
        false => Err(io::Error::other(format!("`{place}` is not a regular file with a single hard link"))),
    }
}
