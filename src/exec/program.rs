//! The program itself: the verified file, its arguments and environment, and the exec. Shell.
//!
//! A binary is executed through the file descriptor that was checked. A script is executed by path, because its
//! interpreter opens it again.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ffi::{CString, OsStr, c_char};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::unistd::{self, AccessFlags};
use zeroize::{Zeroize, Zeroizing};

use narun_core::plan::LaunchPlan;
use narun_core::reason;
use narun_core::references::with_secrets;
use narun_sys::cause::Cause;

use crate::checks;
use crate::launch::LaunchError;
use crate::sandbox::root::runner;
use crate::shebang::{self, Command, Shebang};
use crate::shortcut::Shortcut;

/// The maximum number of interpreters followed, each of which may itself be a script. The kernel follows five
/// (execve(2)), and `env` restarts that count.
const INTERPRETERS_MAX: usize = 16;

/// The maximum length of a `NAME=value` string in bytes. execve(2) allows 128 KiB per string, including the terminating
/// NUL.
const VARIABLE_LEN_MAX: usize = 128 * 1024 - 1;

/// The number of attempts to execute a busy file (ETXTBSY). The writer has closed the file, but a child that it forked
/// in the meantime holds a copy of the file descriptor until it execs, which takes milliseconds.
const BUSY_TRIES: u32 = 100;
/// The delay between those attempts.
const BUSY_PAUSE: Duration = Duration::from_millis(5);

/// A program's arguments and environment. They are built before the fork, so that the child need not allocate them.
pub(crate) struct Invocation {
    /// The call that uses the stored binary's path.
    stored: Call,
    /// The call that uses the deployed file's name, if the program's mounts provide that name.
    named: Option<Call>,
    env: Strings,
    /// An exec to try first.
    shortcut: Option<Shortcut>,
}

/// The binary's path and the arguments. With an interpreter, the path is one of the arguments.
struct Call {
    path: CString,
    argv: Strings,
}

impl Invocation {
    pub(crate) fn of(plan: &LaunchPlan) -> Result<Self, LaunchError> {
        check_secrets(plan)?;
        let called = plan.called.as_deref().unwrap_or(plan.instance.service.as_str());
        let argv = |path: &[u8]| {
            let words = match &plan.interpreter {
                // Java needs `-jar` to treat the file as an archive.
                Some(name) if is_java(name) && called.ends_with(".jar") => {
                    arguments([name.as_bytes(), b"-jar", path], plan)
                }
                Some(name) => arguments([name.as_bytes(), path], plan),
                None if runner::is_used(plan) => arguments(runner::words().iter().map(|word| word.as_bytes()), plan),
                None => arguments([called.as_bytes()], plan),
            };
            words.map(Strings::new)
        };
        let call = |path: &Path| -> Result<Call, LaunchError> {
            let path = path.as_os_str().as_bytes();
            Ok(Call { path: text(path, || "the binary's path".to_owned())?, argv: argv(path)? })
        };
        let is_name = |name: &&String| !["", ".", ".."].contains(&name.as_str()) && !name.contains('/');
        let named = plan.called.as_ref().filter(is_name).map(|name| plan.binary.with_file_name(name));
        let named = named.filter(|path| *path != plan.binary).map(|path| call(&path)).transpose()?;
        Ok(Self { stored: call(&plan.binary)?, named, env: Strings::new(environment(plan)?), shortcut: None })
    }

    pub(crate) fn with_shortcut(self, shortcut: Option<Shortcut>) -> Self {
        Self { shortcut, ..self }
    }

    pub(crate) fn has_shortcut(&self) -> bool {
        self.shortcut.is_some()
    }

    /// The path at which the binary should appear under its own name.
    pub(crate) fn named(&self) -> Option<&Path> {
        self.named.as_ref().map(|call| Path::new(OsStr::from_bytes(call.path.as_bytes())))
    }
}

/// Whether a host program can be opened without blocking on a remote file system.
pub(crate) fn is_near(program: &Path) -> bool {
    /// The host's system directories, which also hold the loaders and libraries that every exec needs, and the keeper's
    /// own executable.
    const NEAR: [&str; 4] = ["/usr", "/bin", "/sbin", "/proc/self/exe"];
    NEAR.iter().any(|place| program.starts_with(place))
}

fn is_java(interpreter: &str) -> bool {
    Path::new(interpreter).file_name() == Some(OsStr::new("java"))
}

/// The plan for running another command in an instance's sandbox. The deployed file's name refers to the instance's own
/// program.
pub(crate) fn of_command(plan: &LaunchPlan, command: &[String]) -> Result<LaunchPlan, LaunchError> {
    let (name, args) = command.split_first().map_or(("", &[][..]), |(name, args)| (name.as_str(), args));
    let plan = LaunchPlan { args: args.to_vec(), check: None, ..plan.clone() };
    if plan.called.as_deref() == Some(name) && plan.release.is_none() && plan.root.is_none() {
        return Ok(plan);
    }
    let binary = locate(&plan, name)?;
    let called = if plan.root.is_some() { name.to_owned() } else { binary.to_string_lossy().into_owned() };
    Ok(LaunchPlan { called: Some(called), interpreter: None, binary, ..plan })
}

/// The path of a command. A relative path starts at the working directory, or where the program of a release or image
/// starts.
pub(crate) fn locate(plan: &LaunchPlan, name: &str) -> Result<PathBuf, LaunchError> {
    let directory = plan.directory.as_ref().filter(|_| plan.release.is_some() || plan.root.is_some());
    let start = directory.map_or(plan.work_dir.as_path(), Path::new);
    if name.contains('/') {
        return Ok(start.join(name));
    }
    let folders = search_path(plan).split(':').filter(|folder| !folder.is_empty());
    let found = folders.map(|folder| start.join(folder).join(name)).find(|path| is_program(path));
    found.ok_or_else(|| LaunchError::NoCommand { name: name.to_owned(), search: search_path(plan).to_owned() })
}

/// An array of strings for execve(2).
pub(crate) struct Strings {
    /// Pointers into `texts`, terminated by a null pointer.
    pointers: Vec<*const c_char>,
    texts: Vec<CString>,
}

impl Strings {
    pub(crate) fn new(texts: Vec<CString>) -> Self {
        let pointers = texts.iter().map(|text| text.as_ptr()).chain([std::ptr::null()]).collect();
        Self { pointers, texts }
    }

    pub(crate) fn as_ptr(&self) -> *const *const c_char {
        self.pointers.as_ptr()
    }
}

/// The strings may contain secrets.
impl Drop for Strings {
    fn drop(&mut self) {
        self.texts.iter_mut().for_each(|text| std::mem::take(text).into_bytes().zeroize());
    }
}

/// The opened, verified binary.
pub(crate) struct Binary {
    file: File,
    /// Whether its first line names an interpreter.
    pub(crate) is_script: bool,
}

impl Binary {
    /// Opens the plan's binary. Must be called as the program's user.
    pub(crate) fn open(plan: &LaunchPlan) -> Result<Self, LaunchError> {
        let file = if plan.is_of_host() { open_of_host(&plan.binary) } else { open_binary(&plan.binary) }?;
        let mut head = [0; 2];
        let is_script = file.read_at(&mut head, 0).is_ok_and(|len| len == 2) && &head == b"#!";
        Ok(Self { file, is_script })
    }
}

/// A program that is ready to be executed.
pub(crate) struct Program<'a> {
    plan: &'a LaunchPlan,
    invocation: &'a Invocation,
    binary: &'a Binary,
    /// Whether the binary is accessible under its own name.
    is_named: bool,
    /// The path of the plan's interpreter, if it names one.
    interpreter: Option<CString>,
}

impl<'a> Program<'a> {
    /// Finds the plan's interpreter. Must be called as the program's user.
    pub(crate) fn find(
        plan: &'a LaunchPlan,
        invocation: &'a Invocation,
        binary: &'a Binary,
        is_named: bool,
    ) -> Result<Self, LaunchError> {
        let interpreter = plan.interpreter.as_ref().map(|name| find_interpreter(name, plan)).transpose()?;
        Ok(Self { plan, invocation, binary, is_named, interpreter })
    }

    /// Replaces the arguments and the environment.
    pub(crate) fn with_invocation(self, invocation: &'a Invocation) -> Self {
        Self { invocation, ..self }
    }

    /// The verified file.
    pub(crate) fn binary(&self) -> BorrowedFd<'_> {
        self.binary.file.as_fd()
    }

    /// The other files that must be executable for the program to start: the plan's interpreter or the script's shebang
    /// interpreter, the command that `env` would run, and recursively the interpreters of any of these that are
    /// scripts. For a step that starts git, also the files that git needs.
    pub(crate) fn interpreters(&self) -> Vec<PathBuf> {
        let mut found = match &self.interpreter {
            Some(interpreter) => vec![path_of(interpreter.as_bytes())],
            None if self.binary.is_script => self.started_by(&self.binary.file),
            None => self.plan.starts.iter().filter_map(|name| self.found(name)).collect(),
        };
        let mut at = 0;
        while at < found.len().min(INTERPRETERS_MAX) {
            // An unreadable file cannot be run as a script.
            let new = open_at_once(&found[at], libc::O_NONBLOCK).map(|file| self.started_by(&file)).unwrap_or_default();
            for path in new {
                if !found.contains(&path) {
                    found.push(path);
                }
            }
            at += 1;
        }
        found.extend(self.files_of_git());
        found
    }

    /// The helper programs and the system configuration of git, if a step starts git. Some of them may not exist.
    fn files_of_git(&self) -> Vec<PathBuf> {
        /// Where distributions and builds from source put these files, under the installation prefix.
        const OWN: [&str; 6] =
            ["lib/git-core", "libexec/git-core", "libexec/git", "share/git-core", "etc/gitconfig", "etc/gitattributes"];
        let git = self.plan.starts.iter().find(|name| self.plan.is_step() && *name == "git");
        let git = git.and_then(|name| self.found(name)?.canonicalize().ok());
        let Some(prefix) = git.as_deref().and_then(|git| git.ancestors().nth(2)) else { return Vec::new() };
        // `PATH` may name a workspace, whose links must not widen the sandbox.
        let own = OWN.iter().filter_map(|path| prefix.join(path).canonicalize().ok());
        let own = own.filter(|path| path.starts_with(prefix));
        own.chain(["/etc/gitconfig", "/etc/gitattributes"].map(PathBuf::from)).collect()
    }

    /// Resolves a command name to a path.
    fn found(&self, name: &str) -> Option<PathBuf> {
        find_command(&Command { name: name.into(), search: search_path(self.plan).into(), directory: None })
    }

    /// The programs that a file's shebang line starts, if it is a script.
    fn started_by(&self, file: &File) -> Vec<PathBuf> {
        let Some(shebang) = first_line(file) else { return Vec::new() };
        let command = shebang.command(&variables(self.plan)).and_then(|command| find_command(&command));
        [path_of(&shebang.interpreter)].into_iter().chain(command).collect()
    }

    /// Executes the program, and returns only on failure. Retries a busy file if `may_wait` is set.
    pub(crate) fn begin(self, may_wait: bool) -> Result<Infallible, LaunchError> {
        if let Some(shortcut) = &self.invocation.shortcut {
            shortcut.take(may_wait);
        }
        let tries = if may_wait { BUSY_TRIES } else { 1 };
        Err(self.explain(exec_unless_busy(tries, || self.exec())))
    }

    /// Checks whether the program could be executed, without running it.
    pub(crate) fn check(&self) -> Result<(), LaunchError> {
        if let Some(error) = self.missing_for_env() {
            return Err(error);
        }
        let has_placeholder = self.plan.check.as_ref().is_some_and(|check| check.placeholder.is_some());
        if has_placeholder && self.interpreter.is_none() && !self.binary.is_script {
            // The binary is not on this node yet.
            return Ok(());
        }
        let refused = checks::try_exec(|| exec_unless_busy(BUSY_TRIES, || self.exec()));
        refused.map_or(Ok(()), |errno| Err(self.explain(errno)))
    }

    /// The error if the `env` in a script's shebang line would not find its command.
    fn missing_for_env(&self) -> Option<LaunchError> {
        let shebang = first_line(&self.binary.file).filter(|_| self.interpreter.is_none())?;
        let command = shebang.command(&variables(self.plan))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let missing = || LaunchError::NoInterpreter { name: text(&command.name), search: text(&command.search) };
        find_command(&command).is_none().then(missing)
    }

    /// Converts an exec failure into a launch error.
    fn explain(&self, errno: Errno) -> LaunchError {
        let has_placeholder = self.plan.check.as_ref().is_some_and(|check| check.placeholder.is_some());
        let path = match (&self.plan.called, self.plan.binary.file_name()) {
            // Users know the program by this name.
            (Some(name), _) => PathBuf::from(name),
            // The placeholder's location is irrelevant to users.
            (None, Some(name)) if has_placeholder => PathBuf::from(name),
            _ => self.plan.binary.clone(),
        };
        match (errno, &self.plan.interpreter) {
            (Errno::EACCES, _) if self.plan.confinement.landlock.is_some() => LaunchError::RunRestricted { path },
            (errno, Some(name)) => LaunchError::RunInterpreter { name: name.clone(), cause: errno.into() },
            (Errno::ENOEXEC, None) => LaunchError::Format(path),
            (Errno::ENOENT, None) if self.binary.is_script => {
                let interpreter = first_line(&self.binary.file).map(|shebang| shebang.interpreter).unwrap_or_default();
                LaunchError::NoShebang { interpreter: String::from_utf8_lossy(&interpreter).into_owned(), path }
            }
            // The file was opened, so the missing file is the one that it names as its loader.
            (Errno::ENOENT, None) if self.plan.root.is_some() => LaunchError::NoLoader(path),
            (errno, None) => LaunchError::Run { path, cause: errno.into() },
        }
    }

    /// Calls exec, and returns only on failure. Must not allocate: with borrowed memory, an allocation held at the exec
    /// would leak in the keeper.
    fn exec(&self) -> Errno {
        let Invocation { stored, named, env, .. } = self.invocation;
        let named = named.as_ref().filter(|_| self.is_named);
        let Call { path, argv } = named.unwrap_or(stored);
        let (argv, env) = (argv.as_ptr(), env.as_ptr());
        let path = self.interpreter.as_ref().unwrap_or(path);
        // SAFETY: both arrays are null-terminated and point to NUL-terminated strings, which the invocation owns.
        unsafe {
            // Prefer the program's own path if it has one: the kernel names the process after it, and the program finds
            // its files next to it.
            let by_descriptor = named.is_none() && !self.binary.is_script && !self.plan.is_of_host();
            if self.interpreter.is_none() && by_descriptor {
                libc::fexecve(self.binary.file.as_raw_fd(), argv, env);
            } else {
                libc::execve(path.as_ptr(), argv, env);
            }
        }
        Errno::last()
    }
}

/// Calls `exec`, retrying while the file is busy. Returns only on failure.
fn exec_unless_busy(tries_max: u32, exec: impl Fn() -> Errno) -> Errno {
    let mut tries = 0;
    loop {
        let errno = exec();
        tries += 1;
        if errno != Errno::ETXTBSY || tries >= tries_max {
            return errno;
        }
        std::thread::sleep(BUSY_PAUSE);
    }
}

/// Opens the verified binary, and checks that it is a regular file that other users cannot have modified.
fn open_binary(path: &Path) -> Result<File, LaunchError> {
    let file = open_regular(path, libc::O_NONBLOCK)?;
    let mode = file.metadata().map_err(|e| LaunchError::OpenBinary { path: path.to_owned(), cause: e.into() })?.mode();
    match mode & 0o002 {
        0 => Ok(file),
        _ => Err(LaunchError::WritableByOthers { path: path.to_owned(), mode: mode & 0o7777 }),
    }
}

/// Opens a host program, which may be executable but not readable for its user.
fn open_of_host(path: &Path) -> Result<File, LaunchError> {
    match open_regular(path, libc::O_NONBLOCK) {
        Err(LaunchError::OpenBinary { cause: Cause(Errno::EACCES), .. }) => open_regular(path, libc::O_PATH),
        opened => opened,
    }
}

fn open_regular(path: &Path, flags: i32) -> Result<File, LaunchError> {
    let failed = |e: io::Error| LaunchError::OpenBinary { path: path.to_owned(), cause: e.into() };
    let file = open_at_once(path, flags).map_err(failed)?;
    if file.metadata().map_err(failed)?.is_file() { Ok(file) } else { Err(LaunchError::NotRegular(path.to_owned())) }
}

/// Opens a file. With `O_NONBLOCK`, this does not block if the path is a FIFO.
fn open_at_once(path: &Path, flags: i32) -> io::Result<File> {
    File::options().read(true).custom_flags(flags).open(path)
}

/// The interpreter's path: as written if it contains a slash, otherwise the first match in the plan's PATH.
fn find_interpreter(name: &str, plan: &LaunchPlan) -> Result<CString, LaunchError> {
    let what = || "the interpreter".to_owned();
    if name.contains('/') {
        return text(name.as_bytes(), what);
    }
    match find_in_path(name.as_bytes(), search_path(plan).as_bytes()) {
        Some(path) => text(path.as_os_str().as_bytes(), what),
        None => Err(LaunchError::NoInterpreter { name: name.to_owned(), search: search_path(plan).to_owned() }),
    }
}

/// The first program with this name in a PATH. Empty entries, which a shell treats as the working directory, are
/// skipped.
fn find_in_path(name: &[u8], search: &[u8]) -> Option<PathBuf> {
    let folders = search.split(|byte| *byte == b':').filter(|folder| !folder.is_empty());
    folders.map(|folder| path_of(folder).join(path_of(name))).find(|path| is_program(path))
}

/// The program that `env` starts.
fn find_command(command: &Command) -> Option<PathBuf> {
    if !command.name.contains(&b'/') {
        return find_in_path(&command.name, &command.search);
    }
    let directory = command.directory.as_deref().map(path_of).unwrap_or_default();
    Some(directory.join(path_of(&command.name))).filter(|path| is_program(path))
}

fn is_program(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.is_file()) && unistd::access(path, AccessFlags::X_OK).is_ok()
}

fn path_of(bytes: &[u8]) -> PathBuf {
    PathBuf::from(OsStr::from_bytes(bytes))
}

fn variables(plan: &LaunchPlan) -> BTreeMap<&[u8], &[u8]> {
    plan.env.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect()
}

fn search_path(plan: &LaunchPlan) -> &str {
    plan.env.iter().find(|(key, _)| key == "PATH").map_or("", |(_, value)| value)
}

fn arguments<'a>(first: impl IntoIterator<Item = &'a [u8]>, plan: &'a LaunchPlan) -> Result<Vec<CString>, LaunchError> {
    let all = first.into_iter().chain(plan.args.iter().map(String::as_bytes));
    all.enumerate().map(|(i, argument)| text(argument, || format!("argument {i}"))).collect()
}

/// Refuses secrets that are too long for an environment variable.
fn check_secrets(plan: &LaunchPlan) -> Result<(), LaunchError> {
    for secret in &plan.secrets {
        let len = secret.value.as_ref().map_or(0, |value| value.expose().len());
        if let Some(variable) = secret.variables.iter().find(|name| name.len() + 1 + len > VARIABLE_LEN_MAX) {
            return Err(LaunchError::LongSecret { name: secret.name.to_string(), variable: variable.clone() });
        }
    }
    Ok(())
}

fn environment(plan: &LaunchPlan) -> Result<Vec<CString>, LaunchError> {
    // The variables of a step can contain the text of an event, which must not be able to name a secret.
    let value_of = |name: &str| {
        let secret = plan.secrets.iter().find(|it| !plan.is_step() && it.variables.iter().any(|own| own == name))?;
        Some(secret.value.as_ref()?.expose())
    };
    let open = plan.env.iter().map(|(name, value)| {
        let variable = Zeroizing::new([name.as_bytes(), b"=", &with_secrets(value, value_of)].concat());
        text(&variable, || format!("the variable `{name}`"))
    });
    let secret =
        plan.secrets.iter().filter_map(|secret| Some((secret, secret.value.as_ref()?))).flat_map(|(secret, value)| {
            secret.variables.iter().map(move |name| {
                let variable = Zeroizing::new([name.as_bytes(), b"=", value.expose()].concat());
                text(&variable, || reason::secret(&secret.name))
            })
        });
    open.chain(secret).collect()
}

fn text(bytes: &[u8], what: impl FnOnce() -> String) -> Result<CString, LaunchError> {
    CString::new(bytes).map_err(|_| LaunchError::ZeroByte { what: what() })
}

/// Parses a file's shebang line. Returns `None` for an unreadable file, because exec gives a better error.
fn first_line(file: &File) -> Option<Shebang> {
    let mut head = [0; shebang::LEN_MAX];
    let len = file.read_at(&mut head, 0).ok()?;
    Shebang::parse(&head[..len])
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use nix::sys::stat::Mode;

    use super::*;

    fn plan(binary: &Path, path: &Path) -> LaunchPlan {
        LaunchPlan { env: vec![("PATH".into(), path.display().to_string())], ..narun_core::testing::plan(binary) }
    }

    #[test]
    fn all_that_a_script_needs_to_begin_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, content: &str| {
            let path = dir.path().join(name);
            fs::write(&path, content).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
            path
        };
        // A shim, such as a version manager installs in front of the real interpreter.
        let (shim, real) = (file("node", "#!/usr/bin/env -S A=1 'node-22'\n"), file("node-22", "\x7fELF"));
        let script = file("app.js", "#!/usr/bin/env -S NODE_ENV=production node --no-warnings\n");
        let plan = plan(&script, dir.path());
        let (invocation, binary) = (Invocation::of(&plan).unwrap(), Binary::open(&plan).unwrap());
        let program = Program::find(&plan, &invocation, &binary, false).unwrap();
        assert_eq!(program.interpreters(), [PathBuf::from("/usr/bin/env"), shim.clone(), real.clone()]);
        assert!(program.missing_for_env().is_none());
        // The same holds if the specification names the interpreter.
        let by_command = LaunchPlan { interpreter: Some("node".into()), ..plan.clone() };
        let program = Program::find(&by_command, &invocation, &binary, false).unwrap();
        assert_eq!(program.interpreters(), [shim.clone(), PathBuf::from("/usr/bin/env"), real]);
        fs::remove_file(shim).unwrap();
        let program = Program::find(&plan, &invocation, &binary, false).unwrap();
        let error = program.missing_for_env().unwrap().to_string();
        assert!(error.starts_with("cannot run the interpreter `node`: not found in PATH"), "{error}");
    }

    #[test]
    fn a_program_of_the_host_is_called_by_its_path_and_may_be_anybodys() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("postgres");
        fs::write(&path, "x").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o777)).unwrap();
        let own = LaunchPlan { called: Some(path.display().to_string()), ..plan(&path, dir.path()) };
        assert!(own.is_of_host() && Binary::open(&own).is_ok());
        let invocation = Invocation::of(&own).unwrap();
        assert_eq!(invocation.stored.argv.texts[0].as_bytes(), path.as_os_str().as_bytes());
        assert!(invocation.named().is_none());
        let deployed = LaunchPlan { called: Some("postgres".into()), ..own };
        assert!(!deployed.is_of_host() && Binary::open(&deployed).is_err());
    }

    #[test]
    fn only_a_regular_file_that_others_cannot_write_is_run() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("program");
        assert!(matches!(open_binary(&path), Err(LaunchError::OpenBinary { .. })));
        assert!(matches!(open_binary(dir.path()), Err(LaunchError::NotRegular(_))));
        fs::write(&path, "x").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o757)).unwrap();
        assert!(matches!(open_binary(&path), Err(LaunchError::WritableByOthers { mode: 0o757, .. })));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o555)).unwrap();
        assert!(open_binary(&path).is_ok());
        let pipe = dir.path().join("pipe");
        unistd::mkfifo(&pipe, Mode::S_IRWXU).unwrap();
        assert!(matches!(open_binary(&pipe), Err(LaunchError::NotRegular(_))));
    }
}
