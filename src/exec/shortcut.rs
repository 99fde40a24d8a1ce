//! Starts the program of a plain step in the place of narun's own runner, which takes longer to start than a whole job. Shell.
//!
//! It is tried last, as the step's user and in its sandbox. If anything fails, the runner starts after all, and reports it.

use std::ffi::CString;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;

use super::program::{Strings, is_near};

/// What the runner would do.
pub(crate) struct Call {
    /// A new folder of the user's own, and the files in it.
    pub(crate) folder: PathBuf,
    pub(crate) files: Vec<(PathBuf, String)>,
    /// Where the program begins.
    pub(crate) directory: PathBuf,
    /// The program and its arguments.
    pub(crate) words: Vec<String>,
    pub(crate) env: std::collections::BTreeMap<String, String>,
}

/// The same, put together before there is a child, which may hold no memory of its own at the exec.
pub(crate) struct Shortcut {
    call: Call,
    /// Where the program may be, and whether that file system answers at once.
    paths: Vec<(CString, bool)>,
    argv: Strings,
    env: Strings,
}

impl Shortcut {
    /// None if no program can be called like that.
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

    /// Becomes the program. Returns if that cannot be done, or not without waiting.
    pub(crate) fn take(&self, may_wait: bool) {
        if self.prepare().is_err() {
            return;
        }
        for (path, _) in self.paths.iter().take_while(|(_, is_near)| may_wait || *is_near) {
            // SAFETY: both lists end with a null and point to texts that end with a zero; `self` owns all of them.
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
