//! Restricts a program's access with landlock(7). Shell. The pure submodules are `groups`, which defines a
//! specification's file groups, and `rights`, which maps modes to rights and lists what each ABI version supports.
//!
//! All rights that the kernel knows are denied, and rules then allow access to the working directory, the program and
//! its interpreter, and the requested groups and paths. The working directory gets every right except execute, so that
//! a program tricked into writing a file cannot run it; `paths: [{path: ., modes: x}]` allows that. Rules apply to
//! inodes, not names: a file that is replaced later is accessible only if its directory has a rule.
//!
//! Without rules of its own ([`part`]), a program keeps all file access but is isolated from the processes of other
//! instances and of the host. It cannot access their memory, as for any Landlock domain, or their signals and abstract
//! sockets.
//!
//! *Nothing is skipped silently.* If the kernel lacks a feature that the specification names, the start fails. If it
//! lacks a feature that is part of every ruleset, that is reported in [`Enforced`], and fails the start only under
//! `require: strict`.

mod groups;
mod rights;

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use landlock::{ABI, Access, AccessFs, AccessNet, BitFlags, Ruleset, RulesetAttr, RulesetCreated, RulesetError, Scope};
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::{SFlag, fstat};

use narun_core::confinement::{Enforced, Landlock, Modes};
use narun_core::plan::{GivenFile, GivenVolume};
use narun_sys::cause::Cause;

use rights::{Lack, SOCKETS};

/// Queries the ABI version instead of creating a ruleset; see landlock_create_ruleset(2).
const CREATE_RULESET_VERSION: u32 = 1;

/// The newest ABI version whose rights narun knows.
const ABI_NEWEST: u32 = 9;

/// The first ABI version that can allow moving files between directories.
const REFER: u32 = 2;
const WITHOUT_REFER: &str = "on this kernel it would prevent moving files between directories";

/// The first ABI version that can restrict signals and abstract sockets.
const SCOPES: u32 = 6;

/// Why a program cannot be restricted as requested.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LandlockError {
    #[error("cannot restrict the program with Landlock: {0}")]
    Unavailable(&'static str),
    #[error("cannot restrict the program with Landlock as requested: {}{HINT}", lines(.0))]
    Lacking(Vec<Lack>),
    #[error("cannot add a Landlock rule for `{}`: {cause}", path.display())]
    Path { path: PathBuf, cause: Cause },
    #[error("cannot add a Landlock rule for `{}` without waiting for its file system", .0.display())]
    NotAtHand(PathBuf),
    #[error("cannot stat the path of a Landlock rule: {0}")]
    Look(Cause),
    #[error("cannot add a Landlock rule for `{}`: it resolves outside the working directory", .0.display())]
    Outside(PathBuf),
    #[error("cannot add a Landlock rule for `{}`: it resolves outside the mount that contains it", .0.display())]
    OutsideMount(PathBuf),
    #[error(
        "cannot add a Landlock rule for `{}`: it is a file, but mode `c` applies only to directories",
        .0.display()
    )]
    NotDirectory(PathBuf),
    #[error("cannot restrict the program with Landlock: {0}")]
    Ruleset(#[from] RulesetError),
    #[error("cannot add a Landlock rule: {0}")]
    Rule(Cause),
    #[error("cannot restrict the program with Landlock: {0}")]
    Restrict(Cause),
    #[error("cannot restrict the program with Landlock: the kernel enforces only some of the rules")]
    InPart,
    #[error(
        "the program can change the modes and owners of its user's files outside the sandbox; preventing that requires a node that runs as root"
    )]
    Modes,
}

const HINT: &str = "\nhint: upgrade the kernel, or set `enforce: best-effort` to run anyway and list what is missing in `narun service info`";

fn lines(lacks: &[Lack]) -> String {
    lacks.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// The restrictions requested for a program.
pub(crate) struct Asked<'a> {
    /// The specification's rules.
    pub(crate) landlock: &'a Landlock,
    /// Whether any missing kernel feature fails the start.
    pub(crate) is_strict: bool,
    /// Whether to skip and report rules that cannot be applied.
    pub(crate) is_best_effort: bool,
    /// The working directory, which this process must already be in.
    pub(crate) work_dir: &'a Path,
    /// The provided files, which the program may read and execute.
    pub(crate) files: &'a [GivenFile],
    /// The volumes, which get the same rights as the working directory.
    pub(crate) volumes: &'a [GivenVolume],
    /// The release directory, whose files the program may read and execute.
    pub(crate) release: Option<&'a Path>,
    /// The notification socket, if it is outside the working directory.
    pub(crate) notify_socket: Option<&'a Path>,
    /// The program's own executable.
    pub(crate) binary: BorrowedFd<'a>,
    /// The other files that must be executable for the program to start.
    pub(crate) interpreters: &'a [PathBuf],
    /// Whether path look-ups may block. If not, any uncached path fails the whole attempt.
    pub(crate) may_wait: bool,
    /// Whether to deny signals and abstract sockets outside the sandbox even without a rule.
    pub(crate) is_parted: bool,
    /// See [`signal_scope`].
    pub(crate) shares_pids: bool,
    /// Whether something else protects the modes and owners of outside files, which Landlock cannot do.
    pub(crate) keeps_modes: bool,
}

/// Isolates this process and its descendants from the memory and environment of outside processes and, if
/// `from_signals` is set, from their signals and abstract sockets. File access is unchanged. The user did not request
/// this protection, so a failure is only reported.
pub(crate) fn part(from_signals: bool, shares_pids: bool, enforced: &mut Enforced) {
    if let Err(error) = try_to_part(from_signals, shares_pids, enforced) {
        enforced.missing.push(format!("the program can access other processes of its user: {error}"));
    }
}

/// A command and its instance are in different Landlock domains, so the scope would deny `kill -HUP $MAINPID`. If they
/// share a PID namespace, that confines the command's signals instead.
fn signal_scope(shares_pids: bool) -> BitFlags<Scope> {
    if shares_pids { BitFlags::EMPTY } else { Scope::Signal.into() }
}

fn try_to_part(from_signals: bool, shares_pids: bool, enforced: &mut Enforced) -> Result<(), LandlockError> {
    let version = version()?.min(ABI_NEWEST);
    if version < REFER {
        return Err(LandlockError::Unavailable(WITHOUT_REFER));
    }
    let abi = ABI::from(i32::try_from(version).unwrap_or(i32::MAX));
    let has_scopes = from_signals && version >= SCOPES;
    let ruleset = if has_scopes {
        Ruleset::default().scope(signal_scope(shares_pids) | Scope::AbstractUnixSocket)?
    } else {
        // A ruleset must handle at least one right. This one is then allowed everywhere.
        Ruleset::default().handle_access(AccessFs::Refer)?
    };
    let ruleset: Option<OwnedFd> = ruleset.create()?.into();
    let rules = Rules { ruleset: ruleset.ok_or(LandlockError::InPart)?, abi };
    if !has_scopes {
        let root = open(Path::new("/"))?;
        let allowed_access = BitFlags::from(AccessFs::Refer).bits();
        rules.add_rule(PATH_BENEATH, &PathBeneath { allowed_access, parent_fd: root.as_raw_fd() })?;
    }
    rules.restrict_self()?;
    if from_signals {
        tell_open_scopes(&Landlock::default(), version, enforced);
    }
    Ok(())
}

/// Lets this process and its descendants execute only files under the current root. Otherwise an image could execute
/// narun through `/proc/self/exe`, and then change that file on the host (CVE-2019-5736). If `is_parted` is set, also
/// denies abstract sockets outside the sandbox. The process must have SYS_ADMIN. A failure is only reported.
pub(crate) fn confine_to_root(is_parted: bool, enforced: &mut Enforced) {
    let confine = || {
        let version = version()?.min(ABI_NEWEST);
        if version < REFER {
            return Err(LandlockError::Unavailable(WITHOUT_REFER));
        }
        let rights = AccessFs::Execute | AccessFs::Refer;
        let mut ruleset = Ruleset::default().handle_access(rights)?;
        // The PID namespace confines signals, and commands alongside the instance must be able to send them.
        if is_parted && version >= SCOPES {
            ruleset = ruleset.scope(Scope::AbstractUnixSocket)?;
        }
        let ruleset: Option<OwnedFd> = ruleset.create()?.into();
        let abi = ABI::from(i32::try_from(version).unwrap_or(i32::MAX));
        let (rules, root) = (Rules { ruleset: ruleset.ok_or(LandlockError::InPart)?, abi }, open(Path::new("/"))?);
        rules.add_rule(PATH_BENEATH, &PathBeneath { allowed_access: rights.bits(), parent_fd: root.as_raw_fd() })?;
        rules.restrict_self()
    };
    if let Err(error) = confine() {
        enforced.missing.push(format!("the image can reach narun's own binary through `/proc`: {error}"));
    }
}

/// Reports the scopes that this kernel lacks, except explicitly requested ones.
fn tell_open_scopes(asked: &Landlock, version: u32, enforced: &mut Enforced) {
    let scopes = Landlock {
        scope_signals: !asked.scope_signals,
        scope_abstract_sockets: !asked.scope_abstract_sockets,
        ..Landlock::default()
    };
    let lacks = rights::lacking(&scopes, version).into_iter().filter(|lack| lack.is_named);
    enforced.missing.extend(lacks.map(|lack| lack.to_string()));
}

/// Irreversibly restricts this process and its descendants, and records in `enforced` what is and is not enforced.
/// `no_new_privs` must already be set.
pub(crate) fn restrict(asked: &Asked<'_>, enforced: &mut Enforced) -> Result<(), LandlockError> {
    let version = match version() {
        Ok(version) => version.min(ABI_NEWEST),
        Err(error) if asked.is_best_effort && !asked.is_strict => {
            enforced.missing.push(error.to_string());
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    if !asked.keeps_modes {
        if asked.is_strict {
            return Err(LandlockError::Modes);
        }
        enforced.missing.push(LandlockError::Modes.to_string());
    }
    let lacks = rights::lacking(asked.landlock, version);
    // In strict mode, the seccomp filter denies Unix sockets instead.
    let lacks: Vec<_> = lacks.into_iter().filter(|lack| !(asked.is_strict && lack.needs == SOCKETS)).collect();
    let fatal = |lack: &Lack| asked.is_strict || (lack.is_named && !asked.is_best_effort);
    if lacks.iter().any(fatal) {
        return Err(LandlockError::Lacking(lacks.into_iter().filter(fatal).collect()));
    }
    let abi = ABI::from(i32::try_from(version).unwrap_or(i32::MAX));
    let ruleset: Option<OwnedFd> = ruleset(asked, abi)?.into();
    let rules = Rules { ruleset: ruleset.ok_or(LandlockError::InPart)?, abi };
    for missing in rules.add_all(asked)? {
        enforced.missing.push(missing.to_string());
    }
    rules.restrict_self()?;
    enforced.missing.extend(lacks.iter().map(ToString::to_string));
    if asked.is_parted {
        tell_open_scopes(asked.landlock, version, enforced);
    }
    enforced.landlock_abi = Some(version);
    Ok(())
}

/// The paths of a specification's groups and rules. Relative paths start at the working directory.
pub(crate) fn named_paths(landlock: &Landlock) -> impl Iterator<Item = &str> {
    let of_groups = landlock.groups.iter().flat_map(|group| groups::paths(*group)).map(|(path, _)| -> &str { path });
    of_groups.chain(landlock.paths.iter().map(|rule| rule.path.as_str()))
}

/// Whether this kernel can restrict connections to pathname Unix sockets.
pub(crate) fn restricts_sockets() -> bool {
    version().is_ok_and(|version| version >= SOCKETS)
}

/// This kernel's Landlock ABI version.
fn version() -> Result<u32, LandlockError> {
    // SAFETY: with this flag, the call creates nothing and reads no memory.
    let version = unsafe {
        libc::syscall(libc::SYS_landlock_create_ruleset, std::ptr::null::<u8>(), 0usize, CREATE_RULESET_VERSION)
    };
    match Errno::result(version) {
        Ok(version) => Ok(u32::try_from(version).unwrap_or_default()),
        Err(Errno::EOPNOTSUPP) => {
            Err(LandlockError::Unavailable("it is disabled on this host (see the kernel parameter `lsm=`)"))
        }
        Err(_) => Err(LandlockError::Unavailable("this kernel does not support it")),
    }
}

/// Creates the ruleset with all rights and scopes that are denied by default.
fn ruleset(asked: &Asked<'_>, abi: ABI) -> Result<RulesetCreated, LandlockError> {
    let landlock = asked.landlock;
    let mut ruleset = Ruleset::default().handle_access(AccessFs::from_all(abi))?;
    let mut ports = BitFlags::<AccessNet>::EMPTY;
    if landlock.bind_ports.is_some() {
        ports |= AccessNet::BindTcp;
    }
    if landlock.connect_ports.is_some() {
        ports |= AccessNet::ConnectTcp;
    }
    ports &= AccessNet::from_all(abi);
    if !ports.is_empty() {
        ruleset = ruleset.handle_access(ports)?;
    }
    let mut scopes = BitFlags::<Scope>::EMPTY;
    if landlock.scope_signals || asked.is_parted {
        scopes |= signal_scope(asked.shares_pids);
    }
    if landlock.scope_abstract_sockets || asked.is_parted {
        scopes |= Scope::AbstractUnixSocket;
    }
    scopes &= Scope::from_all(abi);
    if !scopes.is_empty() {
        ruleset = ruleset.scope(scopes)?;
    }
    Ok(ruleset.create()?)
}

/// A ruleset under construction.
struct Rules {
    ruleset: OwnedFd,
    abi: ABI,
}

/// `struct landlock_path_beneath_attr`.
#[repr(C, packed)]
struct PathBeneath {
    allowed_access: u64,
    parent_fd: i32,
}

/// `struct landlock_net_port_attr`.
#[repr(C)]
struct NetPort {
    allowed_access: u64,
    port: u64,
}

/// The kinds of rules, `enum landlock_rule_type`.
const PATH_BENEATH: libc::c_int = 1;
const NET_PORT: libc::c_int = 2;

impl Rules {
    /// Adds all requested rules. Returns the errors of those skipped under best-effort.
    fn add_all(&self, asked: &Asked<'_>) -> Result<Vec<LandlockError>, LandlockError> {
        const PROGRAM: Modes = Modes { read: true, write: false, execute: true, create: false };
        const WORK_DIR: Modes = Modes { read: true, write: true, execute: false, create: true };
        let mut left_out = Vec::new();
        self.add(asked.binary, PROGRAM)?;
        for path in asked.interpreters {
            // If the interpreter is missing, exec gives a better error.
            if let Ok(file) = open(path) {
                self.add(file.as_fd(), PROGRAM)?;
            }
        }
        let work_dir = open(Path::new("."))?;
        self.add(work_dir.as_fd(), WORK_DIR)?;
        if let Some(socket) = asked.notify_socket {
            self.add(open(socket)?.as_fd(), Modes { read: false, create: false, ..WORK_DIR })?;
        }
        if let Some(release) = asked.release {
            // A writable copy is in the working directory, where the program could replace it with a link.
            let folder = match release.strip_prefix(asked.work_dir) {
                Ok(name) => asked.named(&name.to_string_lossy(), &work_dir)?,
                Err(_) => open(release)?,
            };
            self.add(folder.as_fd(), PROGRAM)?;
        }
        // Files in the working directory are already accessible.
        for given in asked.files.iter().filter(|given| given.path.starts_with('/')) {
            self.add(asked.named(&given.path, &work_dir)?.as_fd(), PROGRAM)?;
        }
        for volume in asked.volumes {
            let modes = Modes { write: !volume.is_read_only, create: !volume.is_read_only, ..WORK_DIR };
            match asked.named(&volume.path, &work_dir) {
                // A volume that cannot be mounted is a link, which the program can replace. Its own directory is used
                // instead, which does not exist yet during a check.
                Err(LandlockError::Outside(_)) => {
                    if let Ok(folder) = open(&volume.folder) {
                        self.add(folder.as_fd(), modes)?;
                    }
                }
                folder => drop(self.add(folder?.as_fd(), modes)?),
            }
        }
        for group in &asked.landlock.groups {
            for (path, modes) in groups::paths(*group) {
                // No host has all of these paths, and a path that this user cannot look up is useless to the program.
                match asked.open(Path::new(path)) {
                    Ok(file) => drop(self.add(file.as_fd(), modes)?),
                    Err(error @ LandlockError::NotAtHand(_)) => return Err(error),
                    Err(_) => {}
                }
            }
        }
        for rule in &asked.landlock.paths {
            let added = asked.named(&rule.path, &work_dir).and_then(|file| {
                if self.add(file.as_fd(), rule.modes)? {
                    Ok(())
                } else {
                    Err(LandlockError::NotDirectory(asked.work_dir.join(&rule.path)))
                }
            });
            match added {
                Err(error @ LandlockError::NotAtHand(_)) => return Err(error),
                Err(error) if asked.is_best_effort => left_out.push(error),
                added => added?,
            }
        }
        for (ports, access) in
            [(&asked.landlock.bind_ports, AccessNet::BindTcp), (&asked.landlock.connect_ports, AccessNet::ConnectTcp)]
        {
            if AccessNet::from_all(self.abi).contains(access) {
                for port in ports.iter().flatten() {
                    self.add_rule(
                        NET_PORT,
                        &NetPort { allowed_access: BitFlags::from(access).bits(), port: u64::from(*port) },
                    )?;
                }
            }
        }
        Ok(left_out)
    }

    /// Allows `modes` on this file or directory. Returns false if none of the modes applies to it.
    fn add(&self, file: BorrowedFd<'_>, modes: Modes) -> Result<bool, LandlockError> {
        let metadata = fstat(file).map_err(|e| LandlockError::Look(e.into()))?;
        let is_dir = SFlag::from_bits_truncate(metadata.st_mode) & SFlag::S_IFMT == SFlag::S_IFDIR;
        let access = rights::of(modes, is_dir) & AccessFs::from_all(self.abi);
        if access.is_empty() {
            return Ok(false);
        }
        self.add_rule(PATH_BENEATH, &PathBeneath { allowed_access: access.bits(), parent_fd: file.as_raw_fd() })?;
        Ok(true)
    }

    /// Calls landlock_add_rule(2) with a [`PathBeneath`] or [`NetPort`] rule.
    fn add_rule<R>(&self, kind: libc::c_int, rule: &R) -> Result<(), LandlockError> {
        let ruleset = self.ruleset.as_raw_fd();
        // SAFETY: the call only reads the rule, which has the kernel's layout.
        let added = unsafe { libc::syscall(libc::SYS_landlock_add_rule, ruleset, kind, &raw const *rule, 0u32) };
        Errno::result(added).map(drop).map_err(|e| LandlockError::Rule(e.into()))
    }

    /// landlock_restrict_self(2).
    fn restrict_self(self) -> Result<(), LandlockError> {
        // SAFETY: only restricts this process.
        let restricted = unsafe { libc::syscall(libc::SYS_landlock_restrict_self, self.ruleset.as_raw_fd(), 0u32) };
        Errno::result(restricted).map(drop).map_err(|e| LandlockError::Restrict(e.into()))
    }
}

impl Asked<'_> {
    /// Opens a path for a rule. Kernel file systems are opened normally even if blocking is forbidden, because their
    /// paths are not cached and their look-ups never block.
    fn open(&self, path: &Path) -> Result<OwnedFd, LandlockError> {
        const OF_THE_KERNEL: [&str; 3] = ["/dev", "/proc", "/sys"];
        if self.may_wait || OF_THE_KERNEL.iter().any(|folder| path.starts_with(folder)) {
            return open(path);
        }
        open_by(AT_FDCWD, path, self.resolve()).map_err(|errno| refused(path, errno))
    }

    /// Opens a path from a specification. An earlier run may have left a symlink to anywhere in the working directory,
    /// a volume or a mounted directory, so a path inside one of those must not resolve outside it (openat2(2)).
    fn named(&self, path: &str, work_dir: &OwnedFd) -> Result<OwnedFd, LandlockError> {
        let whole = self.work_dir.join(path);
        let open_beneath = |folder: &OwnedFd, rest: &Path, outside: fn(PathBuf) -> LandlockError| {
            let rest = if rest.as_os_str().is_empty() { Path::new(".") } else { rest };
            let resolve = self.resolve() | ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS;
            open_by(folder, rest, resolve).map_err(|errno| match errno {
                Errno::EXDEV => outside(whole.clone()),
                errno => refused(&whole, errno),
            })
        };
        if let Ok(rest) = whole.strip_prefix(self.work_dir) {
            return open_beneath(work_dir, rest, LandlockError::Outside);
        }
        let folders = self.files.iter().filter(|given| given.is_folder).map(|given| &given.path);
        let mounts = folders.chain(self.volumes.iter().map(|volume| &volume.path)).map(Path::new);
        // The outermost mount sorts first.
        match mounts.filter_map(|mount| Some((mount, whole.strip_prefix(mount).ok()?))).min() {
            Some((mount, rest)) => open_beneath(&open(mount)?, rest, LandlockError::OutsideMount),
            None => self.open(&whole),
        }
    }

    /// If blocking is forbidden, restricts path resolution to the kernel's cache.
    fn resolve(&self) -> ResolveFlag {
        /// Available since Linux 5.12, and thus wherever Landlock is. `EAGAIN` means that the path is not cached.
        const RESOLVE_CACHED: ResolveFlag = ResolveFlag::from_bits_retain(0x20);
        if self.may_wait { ResolveFlag::empty() } else { RESOLVE_CACHED }
    }
}

/// Opens a path with `O_PATH`, only for use in a rule.
fn open(path: &Path) -> Result<OwnedFd, LandlockError> {
    let opened = File::options().read(true).custom_flags(libc::O_PATH).open(path);
    opened.map(OwnedFd::from).map_err(|e| LandlockError::Path { path: path.to_owned(), cause: e.into() })
}

/// Like [`open`], using openat2(2).
fn open_by(folder: impl AsFd, path: &Path, resolve: ResolveFlag) -> nix::Result<OwnedFd> {
    openat2(folder, path, OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(resolve))
}

fn refused(path: &Path, errno: Errno) -> LandlockError {
    match errno {
        Errno::EAGAIN => LandlockError::NotAtHand(path.to_owned()),
        errno => LandlockError::Path { path: path.to_owned(), cause: errno.into() },
    }
}
