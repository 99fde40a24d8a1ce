//! Starts the program of a plain step directly, bypassing narun's step runner, whose startup takes longer than a whole
//! job. Shell.
//!
//! This is tried last, as the step's user and in its sandbox. If anything fails, the runner starts after all and
//! reports the error.

use std::ffi::CString;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;

use crate::program::{Strings, is_near};

/// What the runner would do.
pub(crate) struct Call {
    /// A new private directory, in which `files` are created.
    pub(crate) folder: PathBuf,
    pub(crate) files: Vec<(PathBuf, String)>,
    /// The directory in which the program starts.
    pub(crate) directory: PathBuf,
    /// The program and its arguments.
    pub(crate) words: Vec<String>,
    pub(crate) env: std::collections::BTreeMap<String, String>,
}

/// A [`Call`] prepared before the fork, because the child must hold no allocations at the exec.
pub(crate) struct Shortcut {
    call: Call,
    /// The candidate paths of the program, each with whether it can be opened without blocking.
    paths: Vec<(CString, bool)>,
    argv: Strings,
    env: Strings,
}

impl Shortcut {
    /// Returns `None` if the call cannot be expressed as an exec.
    pub(crate) fn new(call: Call) -> Option<Self> {
        let name = call.words.first()?;
        let paths: Vec<String> = match name.contains('/') {
            true => vec![name.clone()],
            false => call
                .env
                .get("PATH")?
                .split(':')
                .map(|folder| Path::new(folder).join(name).display().to_string())
                .collect(),
        };
        let paths = paths.iter().map(|path| Some((CString::new(path.as_str()).ok()?, is_near(Path::new(path)))));
        let argv = call.words.iter().map(|word| CString::new(word.as_str()).ok());
        let env = call.env.iter().map(|(name, value)| CString::new(format!("{name}={value}")).ok());
        let (argv, env) = (Strings::new(argv.collect::<Option<_>>()?), Strings::new(env.collect::<Option<_>>()?));
        Some(Self { paths: paths.collect::<Option<_>>()?, argv, env, call })
    }

    /// Executes the program. Returns if that fails, or would have to block when `may_wait` is false.
    pub(crate) fn take(&self, may_wait: bool) {
        if self.prepare().is_err() {
            return;
        }
        for (path, _) in self.paths.iter().take_while(|(_, is_near)| may_wait || *is_near) {
            // SAFETY: both arrays are null-terminated and point to NUL-terminated strings, which `self` owns.
            unsafe { libc::execve(path.as_ptr(), self.argv.as_ptr(), self.env.as_ptr()) };
            if Errno::last() != Errno::ENOENT {
                return;
            }
        }
    }

    fn prepare(&self) -> std::io::Result<()> {
        let Call { folder, files, directory, .. } = &self.call;
        DirBuilder::new().mode(0o700).create(folder)?;
        files.iter().try_for_each(|(path, text)| fs::write(path, text))?;
        fs::create_dir_all(directory)?;
        std::env::set_current_dir(directory)
    }
}
