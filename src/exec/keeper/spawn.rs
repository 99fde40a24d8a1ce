//! The keeper's side of a start: creates the pipes, the cgroup and the child. Shell.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sched::CloneFlags;
use nix::sys::resource::rlim_t;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{self, Pid};

use narun_core::confinement::Network;
use narun_core::plan::LaunchPlan;
use narun_core::shell_error::ShellError;
use narun_sys::cause::Cause;

use super::order;
use super::report::Report;
use super::sockets::Sockets;
use super::spawner::Spawner;
use crate::cgroup::{self, BaseGroup, Group, GroupError};
use crate::ignored::Ignored;
use crate::launch::{LaunchError, Start, calls_beside, capabilities_of, could_leave_its_group, try_order};
use crate::namespace::Record;
use crate::network::NetworkHandle;
use crate::program::{Binary, Invocation, is_near};
use crate::sandbox::capabilities;
use crate::sandbox::cgroupfs::Closed;
use crate::sandbox::namespaces::{self, User};
use crate::sandbox::root::Scratch;
use crate::sandbox::seccomp::LastFilter;
use crate::shortcut::Shortcut;
use crate::{borrow, clone, systemd, terminal};

/// How the processes of an instance are tracked.
#[derive(Debug)]
pub(super) enum Grouping {
    /// One cgroup per instance.
    Groups {
        /// The parent of the instances' cgroups.
        base: BaseGroup,
        /// Whether children can start directly in their cgroups. Otherwise they move themselves.
        by_birth: bool,
    },
    /// One PID namespace per instance.
    Namespaces {
        /// Why cgroups are unavailable.
        why: String,
        /// Where the inits are recorded.
        data_dir: PathBuf,
    },
}

impl Grouping {
    /// Tests whether cgroups can actually be created and entered. File permissions do not show whether the kernel will
    /// allow a migration.
    pub(super) fn find(data_dir: &Path) -> Self {
        match Self::try_groups(data_dir) {
            Ok((base, by_birth)) => Self::Groups { base, by_birth },
            Err(error) => Self::Namespaces { why: error.to_string(), data_dir: data_dir.to_owned() },
        }
    }

    fn try_groups(data_dir: &Path) -> Result<(BaseGroup, bool), GroupError> {
        let base = BaseGroup::make(data_dir)?;
        let probe = base.child("probe")?;
        let by_birth = is_born_in(&probe);
        let entered = if by_birth { Ok(()) } else { enter_in_child(&probe) };
        let removed = probe.remove();
        if let Err(error) = entered {
            let _ = base.remove(data_dir);
            return Err(error);
        }
        removed.map(|()| (base, by_birth))
    }
}

/// Whether a child can start directly in `group`. Older kernels lack clone3, and some seccomp policies block it.
fn is_born_in(group: &Group) -> bool {
    let Ok(directory) = group.directory() else { return false };
    // SAFETY: the keeper has one thread.
    match unsafe { clone::fork(CloneFlags::empty(), Some(directory.as_fd())) } {
        Ok(None) => end(0),
        Ok(Some(child)) => wait_for(child).is_ok(),
        Err(_) => false,
    }
}

/// Forks a child that enters `group` and exits.
fn enter_in_child(group: &Group) -> Result<(), GroupError> {
    let failed = |errno| GroupError::Probe { cause: io::Error::from(errno) };
    // SAFETY: the keeper has one thread.
    match unsafe { clone::fork(CloneFlags::empty(), None) }.map_err(failed)? {
        None => end(match group.enter() {
            Ok(()) => 0,
            Err(GroupError::Enter { cause, .. }) => cause.raw_os_error().unwrap_or(libc::EIO),
            Err(_) => libc::EIO,
        }),
        Some(child) => match wait_for(child).map_err(failed)? {
            status if libc::WIFEXITED(status) && libc::WEXITSTATUS(status) == 0 => Ok(()),
            status => Err(failed(Errno::from_raw(libc::WEXITSTATUS(status)))),
        },
    }
}

/// Exits a child that was forked only as a test.
fn end(code: i32) -> ! {
    // SAFETY: exits immediately, without running the keeper's exit handlers.
    unsafe { libc::_exit(code) }
}

fn wait_for(child: Pid) -> nix::Result<i32> {
    let mut status = 0;
    loop {
        // SAFETY: writes the status to a local.
        match Errno::result(unsafe { libc::waitpid(child.as_raw(), &raw mut status, 0) }) {
            Ok(_) => return Ok(status),
            Err(Errno::EINTR) => {}
            Err(e) => return Err(e),
        }
    }
}

/// Reaps one exited child, if any, and returns its PID and wait status.
pub(super) fn next_ended() -> Option<(Pid, i32)> {
    let mut status = 0;
    // SAFETY: writes the status to a local.
    let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) };
    (pid > 0).then(|| (Pid::from_raw(pid), status))
}

/// What tracks a run's processes. It has a cgroup or an init, unless it runs in the PID namespace of another run.
#[derive(Debug)]
pub(super) struct Tree {
    pub(super) group: Option<Watched>,
    /// A PID namespace, whose init is the keeper's child.
    pub(super) init: Option<Init>,
    /// The writable layer of the run's image, which is removed with this value.
    _scratch: Option<Scratch>,
}

/// The cgroup of a run.
#[derive(Debug)]
pub(super) struct Watched {
    pub(super) group: Group,
    /// Reports EPOLLPRI when the cgroup becomes empty.
    pub(super) events: File,
}

/// The keeper's state for an init.
#[derive(Debug)]
pub(super) struct Init {
    /// The pipe on which the init writes the program's wait status.
    pub(super) status: File,
    /// Lets a later keeper find the init when there is no cgroup.
    pub(super) record: Option<Record>,
}

/// A run that was forked.
#[derive(Debug)]
pub(super) struct Spawned {
    /// The keeper's child: the program, or the init of its namespace.
    pub(super) child: Pid,
    pub(super) tree: Tree,
    pub(super) ends: Ends,
    pub(super) report: Report,
    /// Requested limits and namespaces that a best-effort start skipped, one line each.
    pub(super) missing: Vec<String>,
}

/// The other ends of a program's input and output.
#[derive(Debug)]
pub(super) struct Ends {
    /// Standard input, if a client provides input.
    pub(super) stdin: Option<File>,
    /// Standard output, or the terminal that serves as all three streams.
    pub(super) stdout: File,
    /// Standard error; `None` with a terminal.
    pub(super) stderr: Option<File>,
}

/// The program's own ends of its input and output. Without `stdin` it reads from `/dev/null`.
struct OwnEnds {
    stdin: Option<OwnedFd>,
    stdout: OwnedFd,
    stderr: OwnedFd,
}

/// Creates the pipes or the terminal for a plan.
fn ends(plan: &LaunchPlan) -> Result<(OwnEnds, Ends), SpawnError> {
    if let Some(size) = plan.terminal {
        let failed = |errno: Errno| SpawnError::Terminal(errno.into());
        let (own, other) = terminal::open(size).map_err(failed)?;
        let copy = || own.try_clone().map_err(|error| SpawnError::Terminal(error.into()));
        let own = OwnEnds { stdin: Some(copy()?), stdout: copy()?, stderr: own };
        return Ok((own, Ends { stdin: None, stdout: other, stderr: None }));
    }
    let (stdout, own_stdout) = pipe(libc::STDOUT_FILENO)?;
    let (stderr, own_stderr) = pipe(libc::STDERR_FILENO)?;
    let (own_stdin, stdin) = (plan.is_handed() || plan.takes_input).then(input_pipe).transpose()?.unzip();
    let own = OwnEnds { stdin: own_stdin, stdout: own_stdout, stderr: own_stderr };
    Ok((own, Ends { stdin, stdout, stderr: Some(stderr) }))
}

/// The context in which the keeper starts programs.
pub(super) struct SpawnContext {
    pub(super) grouping: Grouping,
    /// The open file limit that the keeper was started with.
    pub(super) open_files: (rlim_t, rlim_t),
    /// The signals that the keeper ignores.
    pub(super) ignored: Ignored,
    pub(super) closed_groups: Closed,
    pub(super) last_filter: LastFilter,
    pub(super) data_dir: PathBuf,
    /// The keeper's own directory.
    pub(super) own_dir: PathBuf,
    /// The listening sockets of all services.
    pub(super) sockets: Sockets,
    pub(super) spawner: Spawner,
}

/// When a child executes its program.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Exec {
    Immediate,
    /// After its release (`park`).
    Parked,
}

/// Forks the run of `plan`. `own` lists the existing processes of its service. The outcome arrives on the report
/// socket.
pub(super) fn spawn(
    plan: &LaunchPlan,
    exec: Exec,
    shortcut: Option<Shortcut>,
    own: &[i32],
    network: Option<&NetworkHandle>,
    context: &mut SpawnContext,
) -> Result<Spawned, SpawnError> {
    let SpawnContext { grouping, open_files, ignored, closed_groups, last_filter, data_dir, own_dir, sockets, spawner } =
        context;
    sockets.open(plan, own).map_err(SpawnError::Sockets)?;
    let sockets = sockets.of(plan);
    let capabilities = capabilities::own().map_err(LaunchError::from)?;
    let could_leave = matches!(grouping, Grouping::Groups { .. }) && could_leave_its_group(plan, capabilities);
    let closed_groups = could_leave.then(|| closed_groups.namespace().map_err(|error| error.to_string()));
    let (own, ends) = ends(plan)?;
    let invocation = Invocation::of(plan)?.with_shortcut(shortcut);
    let (report, report_write) = Report::pair().map_err(|e| SpawnError::Report(e.into()))?;
    let (held, watched, mut missing) = match grouping {
        Grouping::Groups { base, .. } => {
            let watched = watched(base, plan)?;
            let missing = watched.group.missing().to_vec();
            (CloneFlags::empty(), Some(watched), missing)
        }
        Grouping::Namespaces { why, .. } => {
            let missing = cgroup::without_groups(plan, why).map_err(LaunchError::from)?;
            // From a user or PID namespace of its own, a command could not enter those of its instance (setns(2)).
            let is_guest = plan.alongside().is_some();
            (if is_guest { CloneFlags::empty() } else { CloneFlags::CLONE_NEWPID }, None, missing)
        }
    };
    let scratch = plan.new_root().map(|_| Scratch::of(own_dir, &plan.run));
    let start = Start {
        plan,
        invocation: &invocation,
        may_wait: true,
        is_parked: exec == Exec::Parked,
        group: None,
        is_born_in_group: false,
        spaces: CloneFlags::empty(),
        user: None,
        is_settled: false,
        parent: unistd::getpid(),
        stdin: own.stdin.as_ref(),
        stdout: &own.stdout,
        stderr: &own.stderr,
        report: &report_write,
        open_files: *open_files,
        binary: None,
        filter: last_filter.of(capabilities_of(plan, capabilities).0, calls_beside(plan)),
        ignored: *ignored,
        closed_groups: closed_groups.as_ref(),
        capabilities,
        data_dir,
        sockets: &sockets,
        scratch: scratch.as_ref(),
        network: network.filter(|_| plan.network.is_some()),
        filter_handle: network.filter(|_| plan.network.is_none()),
    };
    let forked = match borrow_run(&start, grouping, watched.as_ref(), &report) {
        Ok(Some(child)) => Ok(Forked { child, status: None, report, missing: Vec::new() }),
        Ok(None) => fork_run(&start, held, grouping, watched.as_ref(), report, spawner),
        Err(error) => Err(error),
    };
    match forked {
        Ok(Forked { child, status, report, missing: spaces }) => {
            missing.extend(spaces);
            let init = status.map(|status| Init { status, record: record(grouping, child) });
            Ok(Spawned { child, tree: Tree { group: watched, init, _scratch: scratch }, ends, report, missing })
        }
        Err(error) => {
            if let Some(Watched { group, .. }) = watched {
                // The cgroup is empty. If removal fails, the next sweep removes it.
                let _ = group.remove();
            }
            Err(error)
        }
    }
}

/// Creates the cgroup of a run.
fn watched(base: &BaseGroup, plan: &LaunchPlan) -> Result<Watched, LaunchError> {
    let group = base.instance(plan)?;
    match group.events() {
        Ok(events) => Ok(Watched { group, events }),
        Err(error) => {
            let _ = group.remove();
            Err(error.into())
        }
    }
}

/// Records an init, if there is no cgroup through which to find it.
fn record(grouping: &Grouping, init: Pid) -> Option<Record> {
    match grouping {
        Grouping::Groups { .. } => None,
        Grouping::Namespaces { data_dir, .. } => Some(Record::write(data_dir, init)),
    }
}

struct Forked {
    child: Pid,
    /// Set if the child is an init.
    status: Option<File>,
    report: Report,
    missing: Vec<String>,
}

/// Tries to start the run in a child that borrows the keeper's memory. Returns `None` if that is not possible or the
/// attempt failed.
fn borrow_run(
    outputs: &Start<'_>,
    grouping: &Grouping,
    watched: Option<&Watched>,
    report: &Report,
) -> Result<Option<Pid>, SpawnError> {
    let (Grouping::Groups { by_birth: true, .. }, Some(Watched { group, .. })) = (grouping, watched) else {
        return Ok(None);
    };
    if !borrow::IS_KNOWN || outputs.is_parked || !could_borrow(outputs.plan) {
        return Ok(None);
    }
    // A script's interpreter could be on any file system. Errors with the binary are reported by the fork.
    let Some(binary) = Binary::open(outputs.plan).ok().filter(|binary| !binary.is_script) else { return Ok(None) };
    let directory = group.directory().map_err(LaunchError::from)?;
    let start =
        Start { group: Some(group), is_born_in_group: true, may_wait: false, binary: Some(&binary), ..*outputs };
    let has_failed = Cell::new(false);
    // SAFETY: the keeper has one thread. `try_order` frees what it allocates, and modifies only `has_failed`.
    let child = unsafe { borrow::fork(Some(directory.as_fd()), &|| try_order(&start, &has_failed)) };
    // On any error, fall back to a fork, which either succeeds or reports the error.
    let Ok(child) = child else { return Ok(None) };
    let instance = &outputs.plan.instance;
    if !has_failed.get() {
        tracing::debug!(%instance, "started in borrowed memory");
        return Ok(Some(child));
    }
    tracing::debug!(%instance, "cannot start in borrowed memory; falling back to fork");
    // The child has exited, so this does not block. Its reports are void.
    let _ = wait_for(child);
    report.forget();
    Ok(None)
}

/// Whether a plan's start cannot stall the keeper, which is suspended while its memory is borrowed. The child must not
/// be stoppable by a process that could not stop the keeper, and must not block for long. Files that the kernel opens
/// during exec, such as the dynamic loader, belong to the host and are trusted.
fn could_borrow(plan: &LaunchPlan) -> bool {
    /// With a lower limit, a start could exhaust its quota and wait for the next 100 ms period. A start uses 1 ms of
    /// the 10 ms that this allows.
    const CPU_MILLICORES_MIN: u32 = 100;
    let confinement = &plan.confinement;
    let limits = &confinement.limits;
    // After a change of user, that user's processes could stop the child (kill(2)).
    confinement.user.is_none()
        // These fork, which is forbidden with borrowed memory.
        && plan.check.is_none()
        && plan.before.is_empty()
        && plan.instead.is_empty()
        // Acquiring a controlling terminal may need a contended lock.
        && plan.terminal.is_none()
        // The systemd protocols need extra setup in the child.
        && !systemd::is_asked(plan)
        // A program under an init is forked anyway, and a network namespace file could be on any file system.
        && namespaces::asked(confinement).is_empty()
        && confinement.network == Network::Host
        // Other processes in the parent cgroup may have exhausted its CPU quota.
        && limits.cgroup_parent.is_none()
        && (limits.cpu_millicores == 0 || limits.cpu_millicores >= CPU_MILLICORES_MIN)
        // Files and volumes may be large.
        && plan.files.is_empty()
        && plan.volumes.is_empty()
        && plan.release.is_none()
        && plan.root.is_none()
        // The interpreter could be on any file system.
        && plan.interpreter.is_none()
        && (!plan.is_of_host() || is_near(&plan.binary))
}

/// Forks into the namespaces that track the process tree (`held`) and those that the plan requests.
fn fork_run(
    outputs: &Start<'_>,
    held: CloneFlags,
    grouping: &Grouping,
    watched: Option<&Watched>,
    report: Report,
    spawner: &mut Spawner,
) -> Result<Forked, SpawnError> {
    let by_birth = matches!(grouping, Grouping::Groups { by_birth: true, .. });
    let group = watched.map(|watched| &watched.group);
    let directory = group.filter(|_| by_birth).map(Group::directory).transpose().map_err(LaunchError::from)?;
    let asked = namespaces::asked(&outputs.plan.confinement);
    let wanted = asked.iter().fold(held, |all, (_, flags)| all | *flags);
    // The program of an image expects PID 1. Without a cgroup, only an init can be found again.
    let is_first = held.is_empty() && outputs.plan.new_root().is_some_and(|root| !root.has_init);
    let needs_init = |spaces: CloneFlags| spaces.contains(CloneFlags::CLONE_NEWPID) && !is_first;
    let status = needs_init(wanted).then(|| pipe(libc::STDIN_FILENO)).transpose()?;
    let mut fork = |spaces: CloneFlags| {
        let all = namespaces::with_user(spaces);
        let forked = spawner.fork(all, directory.as_ref().map(AsFd::as_fd), outputs.report.as_fd());
        forked.map(|forked| forked.map_err(|errno| namespaces::refused(all, errno))).map_err(SpawnError::Spawner)
    };
    let (mut spaces, mut missing) = (wanted, Vec::new());
    let forked = match fork(wanted)? {
        Err(_) if outputs.plan.confinement.best_effort && wanted != held => {
            (spaces, missing) = possible(held, &asked);
            fork(spaces)?
        }
        forked => forked,
    };
    let child = match (forked, grouping) {
        (Ok(child), _) => child,
        (Err(cause), Grouping::Namespaces { why, .. }) if wanted == held => {
            return Err(SpawnError::NoTree { cause, why: why.clone() });
        }
        (Err(cause), _) => return Err(cause.into()),
    };
    let (status, told) = status.filter(|_| needs_init(spaces)).unzip();
    let user = namespaces::with_user(spaces).contains(CloneFlags::CLONE_NEWUSER).then(|| User::current(outputs.plan));
    // A parent in another PID namespace has the PID 0.
    let parent = if is_first { Pid::from_raw(0) } else { outputs.parent };
    let start = Start { group, is_born_in_group: by_birth, spaces, user, parent, ..*outputs };
    if let Err(error) = order::send(&start, told.as_ref(), report.socket()) {
        // The child has done nothing yet, and must leave its cgroup before that can be removed.
        let _ = kill(child, Signal::SIGKILL).and_then(|()| wait_for(child));
        return Err(LaunchError::Order(error.into()).into());
    }
    Ok(Forked { child, status, report, missing })
}

/// Tests the requested namespaces one by one. Returns the available ones together with `held`, and a warning for each
/// of the others.
fn possible(held: CloneFlags, asked: &[(&'static str, CloneFlags)]) -> (CloneFlags, Vec<String>) {
    let (mut spaces, mut missing) = (held, Vec::new());
    for (name, flags) in asked {
        // SAFETY: the keeper has one thread.
        match unsafe { clone::fork(namespaces::with_user(spaces | *flags), None) } {
            Ok(None) => end(0),
            Ok(Some(child)) => {
                // The fork succeeded, so the child's exit status is irrelevant.
                let _ = wait_for(child);
                spaces |= *flags;
            }
            Err(errno) => missing.push(format!("a private {name} namespace: {}", Cause::from(errno))),
        }
    }
    (spaces, missing)
}

/// Why a run could not be forked.
#[derive(Debug, thiserror::Error)]
pub(super) enum SpawnError {
    #[error(transparent)]
    Launch(#[from] LaunchError),
    #[error("{cause}, and cgroups are unavailable too: {why}")]
    NoTree { cause: LaunchError, why: String },
    #[error("cannot create a pipe for file descriptor {number}: {cause}")]
    Pipe { number: i32, cause: Cause },
    #[error("cannot fork: the spawner has failed: {0}")]
    Spawner(Cause),
    #[error("cannot create a terminal: {0}")]
    Terminal(Cause),
    #[error("{0}")]
    Sockets(ShellError),
    #[error("cannot create the start report socket: {0}")]
    Report(Cause),
}

/// Creates a pipe with a non-blocking read end.
fn pipe(number: i32) -> Result<(File, OwnedFd), SpawnError> {
    let failed = |e: Errno| SpawnError::Pipe { number, cause: e.into() };
    let (read, write) = unistd::pipe2(OFlag::O_CLOEXEC).map_err(failed)?;
    fcntl(&read, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map_err(failed)?;
    Ok((File::from(read), write))
}

/// Creates a pipe with a non-blocking write end. Returns the read end first.
fn input_pipe() -> Result<(OwnedFd, File), SpawnError> {
    let failed = |e: Errno| SpawnError::Pipe { number: libc::STDIN_FILENO, cause: e.into() };
    let (read, write) = unistd::pipe2(OFlag::O_CLOEXEC).map_err(failed)?;
    fcntl(&write, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map_err(failed)?;
    Ok((read, File::from(write)))
}

/// Reads the report of a namespace's init, if it wrote one: the program's wait status, and the number of processes that
/// it left behind.
pub(super) fn handed_on(mut told: &File) -> Option<(i32, u32)> {
    let mut next = || {
        let mut raw = [0; 4];
        told.read_exact(&mut raw).ok().map(|()| i32::from_ne_bytes(raw))
    };
    let status = next()?;
    Some((status, next().map_or(0, i32::unsigned_abs)))
}
