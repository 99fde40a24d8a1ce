//! The launch sequence: all steps between fork and exec. Shell.
//!
//! [`run_order`] runs in the keeper's child and defines the sequence; nothing else prepares an instance's process. The
//! child is forked by the keeper's spawner, which is single-threaded, so it may allocate freely. Every step has its own
//! error, which is sent to the keeper on the report socket. Exec closes that socket, which tells the keeper that the
//! program is running.
//!
//! Where possible, the child [borrows](super::borrow) the keeper's memory and only [tries](try_order) the sequence. It
//! then never blocks and reports no errors, because the keeper repeats any failed attempt in a fork. The sequence must
//! therefore be safe to run twice, and must hold no allocations at the exec, where they would leak.

use std::cell::Cell;
use std::convert::Infallible;
use std::fs::File;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sched::CloneFlags;
use nix::sys::prctl;
use nix::sys::resource::{Resource, getrlimit, rlim_t, setrlimit};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::socket::{MsgFlags, send};
use nix::sys::stat::{Mode, fstat, umask};
use nix::unistd::{self, Gid, Pid, Uid};

use narun_core::confinement::{self, Capabilities, Enforced, Landlock, Modes, PathRule, Reach};

use narun_core::plan::{Identity, LaunchPlan, Probe};
use narun_core::reason::{self, Reason};
use narun_core::root::{OWN_DIR, WORK_DIR};
use narun_core::shell_error::ShellError;
use narun_sys::cause::Cause;

use crate::cgroup::{Group, GroupError};
use crate::ignored::Ignored;
use crate::network::NetworkHandle;
use crate::program::{self, Binary, Invocation, Program};
use crate::sandbox::capabilities::{self, CapabilityError};
use crate::sandbox::cgroupfs;
use crate::sandbox::files::{self, FilesError};
use crate::sandbox::identity::{self, IdentityError};
use crate::sandbox::landlock::{self, LandlockError};
use crate::sandbox::mounts::Provided;
use crate::sandbox::root::{self, Overlay, RootError, Scratch, runner};
use crate::sandbox::seccomp::{Beside, Filter};
use crate::sandbox::volumes::{self, VolumeError};
use crate::sandbox::work_dir::{self, WorkDirError};
use crate::sandbox::{beside, mount_points, mounts, namespaces, network, release};
use crate::{checks, first, park, systemd, terminal};

/// The exit code of a child that failed before exec, as used by shells. It only helps in traces, because the keeper
/// gets the reason from the report.
pub(crate) const EXIT_NOT_STARTED: i32 = 127;

/// By default, an instance's files are world-readable and writable by their owner.
const UMASK: Mode = Mode::from_bits_truncate(0o022);

/// Report message: the sender, identified by its credentials, is about to exec the program.
pub(crate) const REPORT_READY: u8 = 1;
/// Report message: the start has failed. The error text follows.
pub(crate) const REPORT_FAILED: u8 = 2;
/// Report message: the confinement in effect. Sent only if it is not empty.
pub(crate) const REPORT_ENFORCED: u8 = 3;
/// Report message: the attached sockets are in the instance's network namespace. Their traffic must be forwarded to the
/// host's loopback interface.
pub(crate) const REPORT_PORTS: u8 = 4;
/// Report message: the attached socket receives the program's status notifications.
pub(crate) const REPORT_NOTIFY: u8 = 5;
/// The maximum report length in bytes; longer text is truncated. A report contains at most two paths, which are its
/// longest parts.
pub(crate) const REPORT_LEN_MAX: usize = 16 * 1024;

/// The inputs of a start.
pub(crate) struct Start<'a> {
    pub(crate) plan: &'a LaunchPlan,
    /// The program's arguments and environment.
    pub(crate) invocation: &'a Invocation,
    /// Whether a step may block, for example on a remote file system.
    pub(crate) may_wait: bool,
    /// Whether the child waits for a release before the exec.
    pub(crate) is_parked: bool,
    /// The cgroup to run in, if any.
    pub(crate) group: Option<&'a Group>,
    /// Whether the keeper's child started directly in the v2 cgroup.
    pub(crate) is_born_in_group: bool,
    /// The namespaces created for the run.
    pub(crate) spaces: CloneFlags,
    /// The user to map, if there is a new user namespace.
    pub(crate) user: Option<namespaces::User>,
    /// Whether an init has already called [`settle`].
    pub(crate) is_settled: bool,
    /// The process that the program must not outlive.
    pub(crate) parent: Pid,
    /// Standard input. `None` means `/dev/null`.
    pub(crate) stdin: Option<&'a OwnedFd>,
    pub(crate) stdout: &'a OwnedFd,
    pub(crate) stderr: &'a OwnedFd,
    /// The report socket.
    pub(crate) report: &'a OwnedFd,
    /// The keeper's open file limit from before it raised the limit.
    pub(crate) open_files: (rlim_t, rlim_t),
    /// For a program that could leave its cgroup: the mount namespace that prevents this, or why it is unavailable.
    pub(crate) closed_groups: Option<&'a Result<BorrowedFd<'a>, String>>,
    /// The binary, if the keeper has already opened it.
    pub(crate) binary: Option<&'a Binary>,
    /// The seccomp filter for the retained capabilities.
    pub(crate) filter: &'a Filter,
    /// The signals that the keeper ignores.
    pub(crate) ignored: Ignored,
    /// The keeper's own capabilities. The program keeps no more than these, even if a user namespace grants more.
    pub(crate) capabilities: Capabilities,
    /// The data directory, which is hidden from the program except for its own files.
    pub(crate) data_dir: &'a Path,
    /// The listening sockets of the plan.
    pub(crate) sockets: &'a [BorrowedFd<'a>],
    /// The directory for the writable layer of the plan's image.
    pub(crate) scratch: Option<&'a Scratch>,
    /// The run's own network.
    pub(crate) network: Option<&'a NetworkHandle>,
    /// Set for a run of a team on the host's network.
    pub(crate) filter_handle: Option<&'a NetworkHandle>,
}

/// Why a program could not be started, with one variant for each launch step.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LaunchError {
    #[error(transparent)]
    EnterGroup(#[from] GroupError),
    #[error("cannot create namespaces ({names}): {cause}{hint}")]
    Namespaces { names: String, cause: Cause, hint: &'static str },
    #[error("cannot map the user in the user namespace (`{path}`): {cause}")]
    MapUser { path: &'static str, cause: Cause },
    #[error("cannot fork: {0}")]
    Fork(Cause),
    #[error("cannot pass the plan to the new process: {0}")]
    Order(Cause),
    #[error("cannot set the parent-death signal: {0}")]
    ParentDeath(Cause),
    #[error("the keeper has died")]
    ParentGone,
    #[error("`{}` has changed since the run was prepared", .0.display())]
    Outdated(PathBuf),
    #[error("cannot create a session: {0}")]
    Session(Cause),
    #[error("cannot set the controlling terminal: {0}")]
    Terminal(Cause),
    #[error("cannot open the network namespace `{}`: {cause}", path.display())]
    OpenNetwork { path: PathBuf, cause: Cause },
    #[error("`{}` is not a network namespace", .0.display())]
    NoNetwork(PathBuf),
    #[error("cannot join the network namespace `{}`: this requires root, but narun runs as user {uid}", path.display())]
    NetworkOfOthers { path: PathBuf, uid: u32 },
    #[error("cannot join the network namespace `{}`: {cause}", path.display())]
    JoinNetwork { path: PathBuf, cause: Cause },
    #[error("{0}")]
    OwnNetwork(ShellError),
    #[error("cannot bring up the loopback interface: {0}")]
    Loopback(Cause),
    #[error("cannot listen on {protocol} `{address}` to forward the host's port: {cause}")]
    ListenFor { protocol: &'static str, address: SocketAddr, cause: Cause },
    #[error("cannot pass the forwarded ports to the keeper: {0}")]
    HandOver(Cause),
    #[error("cannot create the notification socket `{}`: {cause}", path.display())]
    NotifySocket { path: PathBuf, cause: Cause },
    #[error("{}", Reason::PreStartFailed { program: name.clone(), how: how.clone() })]
    Before { name: String, how: String },
    #[error("cannot enter the instance's namespaces: {0}")]
    Beside(Cause),
    #[error("cannot run `{name}`: not found in PATH `{search}`")]
    NoCommand { name: String, search: String },
    #[error("cannot copy the release to the working directory: {0}")]
    CopyRelease(Cause),
    #[error("cannot make the mounts private: {0}")]
    PrivateMounts(Cause),
    #[error("cannot create a mount namespace, so the program can access the node's files: {0}")]
    OwnMounts(Cause),
    #[error("cannot make the other mounts read-only: {0}")]
    ReadOnly(Cause),
    #[error("cannot hide the node's files, so the program can access them: {0}")]
    Hide(Cause),
    #[error("cannot mount {what} on `{}`: {cause}", at.display())]
    Mount { what: &'static str, at: PathBuf, cause: Cause },
    #[error("cannot keep `{}` accessible under an empty file system: {cause}", path.display())]
    KeepInReach { path: PathBuf, cause: Cause },
    #[error("cannot set up file descriptor {number}: {cause}")]
    Descriptor { number: i32, cause: Cause },
    #[error("cannot mark file descriptors close-on-exec: {0}")]
    CloseOthers(Cause),
    #[error(transparent)]
    WorkDir(#[from] WorkDirError),
    #[error(transparent)]
    Files(#[from] FilesError),
    #[error(transparent)]
    Volumes(#[from] VolumeError),
    #[error(transparent)]
    Root(#[from] RootError),
    #[error("cannot reset the signal mask: {0}")]
    SignalMask(Cause),
    #[error(
        "cannot set the open file limit to {wanted}: {cause}; narun's own limit is {own}, raise it with `LimitNOFILE=` in its systemd unit"
    )]
    OpenFiles { wanted: rlim_t, own: rlim_t, cause: Cause },
    #[error("cannot disable core dumps: {0}")]
    CoreDumps(Cause),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("cannot make the starting process non-dumpable: {0}")]
    Dumpable(Cause),
    #[error(transparent)]
    Capabilities(#[from] CapabilityError),
    #[error("cannot set `no_new_privs`: {0}")]
    NoNewPrivileges(Cause),
    #[error(transparent)]
    Landlock(#[from] LandlockError),
    #[error("cannot open the binary `{}`: {cause}", path.display())]
    OpenBinary { path: PathBuf, cause: Cause },
    #[error("the binary `{}` is not a regular file", .0.display())]
    NotRegular(PathBuf),
    #[error("the binary `{}` is writable by others (mode {mode:o}): it may have changed since it was verified", path.display())]
    WritableByOthers { path: PathBuf, mode: u32 },
    #[error("cannot run the interpreter `{}`: not found in PATH `{search}`{}", name.trim_end(), hint_on_line(name))]
    NoInterpreter { name: String, search: String },
    #[error("cannot run the interpreter `{name}`: {cause}")]
    RunInterpreter { name: String, cause: Cause },
    #[error(
        "cannot run `{}`: its first line names the interpreter `{}`, which does not exist{}",
        path.display(),
        interpreter.trim_end(),
        hint_on_line(interpreter)
    )]
    NoShebang { path: PathBuf, interpreter: String },
    #[error("cannot run `{}`: it is neither an executable for this machine nor a script that starts with `#!`", .0.display())]
    Format(PathBuf),
    #[error("cannot run `{}`: the image lacks its dynamic loader; it may be built for another C library", .0.display())]
    NoLoader(PathBuf),
    #[error("cannot run `{}`: {cause}", path.display())]
    Run { path: PathBuf, cause: Cause },
    #[error(
        "cannot run `{}`: denied by Landlock\nhint: a dynamically linked program needs the loader and libraries allowed by \
         `landlock: {{shared: true}}`",
        path.display()
    )]
    RunRestricted { path: PathBuf },
    #[error(
        "{} is too long for the variable `{variable}`\nhint: provide it as a file in `mounts`: `source: {{secret: {name}}}`",
        reason::secret(name)
    )]
    LongSecret { name: String, variable: String },
    #[error("{what} contains a NUL byte, which cannot be passed to a program")]
    ZeroByte { what: String },
}

/// A hint about what may be wrong with a shebang line that names this interpreter.
fn hint_on_line(name: &str) -> &'static str {
    match name {
        _ if name.ends_with('\r') => {
            "\nhint: the script has Windows line endings, so the kernel reads the carriage return as part of the name; save it with Unix line endings"
        }
        _ if name.contains(' ') => {
            "\nhint: the whole text is treated as one name; use `env -S` to split it, and put the program's arguments in `args`, not in `command`"
        }
        _ => "",
    }
}

/// Performs all launch steps in the child and execs the program. Returns only if a step fails. The documentation of
/// `sandbox` explains the purpose of each step.
pub(crate) fn run_order(start: &Start<'_>) -> Result<Infallible, LaunchError> {
    let (plan, confinement) = (start.plan, &start.plan.confinement);
    let mut enforced = Enforced::default();
    // Without root, the user namespace maps the keeper's user to the user of an image.
    let is_mapped = plan.root.is_some() && (start.user.is_some() || !unistd::geteuid().is_root());
    let user = if is_mapped { None } else { identity::asked(confinement, plan.identity.as_ref())? };
    let private = plan.release.as_ref().and_then(|release| narun_folders::release::private_group(&release.folder));
    let member = user
        .zip(private)
        .map(|(user, group)| Identity { groups: [&user.groups[..], &[group]].concat(), ..user.clone() });
    let user = member.as_ref().or(user);
    let kept = capabilities_to_keep(start, &mut enforced)?;
    if !start.is_settled {
        settle(start)?;
    }
    die_with_parent(start)?;
    unistd::setsid().map_err(|e| LaunchError::Session(e.into()))?;
    if !start.is_parked {
        report_ready(start);
    }
    descriptors(start)?;
    umask(UMASK);
    network::filter(start, &mut enforced)?;
    let main_pid = plan.probe().and_then(|probe| beside::own_number(probe.pid?));
    let place = match plan.probe() {
        Some(probe) => beside(start, probe)?,
        None => prepare(start, user, &mut enforced)?,
    };
    let inside = plan.root.as_ref().map(|_| plan.inside_root());
    let start =
        &inside.as_ref().map_or(Start { ..*start }, |plan| Start { plan, data_dir: OWN_DIR.as_ref(), ..*start });
    let plan = start.plan;
    start.ignored.reset();
    no_core_dumps()?;
    root::kernel::set_limits(start)?;
    if plan.root.is_some() {
        confine_image(start, kept, &mut enforced);
    }
    if let Some(user) = user {
        own_output(start, user)?;
        identity::take_on(user)?;
        // Changing the user resets both settings.
        prctl::set_dumpable(false).map_err(|e| LaunchError::Dumpable(e.into()))?;
        die_with_parent(start)?;
        // The proxy uses only relative paths, and a command in an image may be of another user than its instance.
        if !plan.is_proxy() && (plan.root.is_none() || plan.probe().is_none()) {
            work_dir::is_within_reach(&plan.work_dir, &user.name)?;
        }
    }
    // As in Docker, the other users of an image get capabilities only from the files that they execute.
    let held = if plan.root.is_some() && !runs_as_root(plan) { Capabilities::default() } else { kept };
    capabilities::keep_only(held, kept)?;
    if place.is_read_only && start.stdin.is_none() && !has_open_input(plan) {
        reopen_null()?;
    }
    if is_mapped || !plan.may_gain_privileges() {
        prctl::set_no_new_privs().map_err(|e| LaunchError::NoNewPrivileges(e.into()))?;
    }
    // Set late, so that it does not affect the directories and mount points that narun creates.
    if let Some(mask) = confinement.umask {
        umask(Mode::from_bits_truncate(mask));
    }
    match release::enter(plan)? {
        Some(plan) => run_commands(
            &Start { plan: &plan, invocation: &Invocation::of(&plan)?, ..*start },
            place,
            main_pid,
            enforced,
        ),
        None => run_commands(start, place, main_pid, enforced),
    }
}

/// Applies the restrictions of an image while this process has SYS_ADMIN. Later they would require `no_new_privs`,
/// under which `sudo` and file capabilities do not work.
fn confine_image(start: &Start<'_>, kept: Capabilities, enforced: &mut Enforced) {
    // Landlock forbids mounts, and a program that may mount is trusted with the host.
    if !Capabilities::named("SYS_ADMIN").is_some_and(|admin| kept.has(admin)) {
        landlock::confine_to_root(is_parted(start.plan), enforced);
    }
    if start.plan.may_gain_privileges() {
        filter_calls(start, enforced);
    }
}

/// Runs the plan's program, or the command that replaces it. `main_pid` is the process beside which a command runs.
fn run_commands(
    start: &Start<'_>,
    place: Place,
    main_pid: Option<String>,
    enforced: Enforced,
) -> Result<Infallible, LaunchError> {
    let plan = start.plan;
    let plan = match plan.probe() {
        Some(probe) => {
            let mut command = program::of_command(plan, &probe.command)?;
            // As systemd sets it for its commands.
            command.env.extend(main_pid.map(|pid| ("MAINPID".to_owned(), pid)));
            command
        }
        None if !plan.instead.is_empty() => program::of_command(plan, &plan.instead)?,
        None => {
            first::run(start, |start| become_program(start, place, Enforced::default()))?;
            if plan.check.is_some() || !systemd::is_asked(plan) {
                return become_program(start, place, enforced);
            }
            systemd::give(start, place.provided.has_notify_socket)?
        }
    };
    become_program(&Start { plan: &plan, invocation: &Invocation::of(&plan)?, ..*start }, place, enforced)
}

/// The view of files and processes in which a program starts.
#[derive(Clone, Copy)]
struct Place {
    provided: Provided,
    /// Whether the host's paths that the program may not write to are mounted read-only, or not at all.
    is_read_only: bool,
    /// Whether this is a command in the PID namespace of its instance.
    shares_pids: bool,
}

/// Sets up an instance's network, working directory, files and mounts.
fn prepare(start: &Start<'_>, user: Option<&Identity>, enforced: &mut Enforced) -> Result<Place, LaunchError> {
    let (plan, confinement) = (start.plan, &start.plan.confinement);
    or_left_out(start, enforced, network::network(start))?;
    if let Some(handle) = start.network {
        enforced.address = Some(handle.enter(start.report).map_err(LaunchError::OwnNetwork)?);
    }
    root::kernel::set_parameters(start)?;
    enter_closed_groups(start, enforced);
    work_dir::enter(&plan.work_dir, user)?;
    volumes::limit_work_dir(plan, &mut enforced.missing)?;
    if let Some(refresh) = plan.refresh() {
        files::refresh(plan, user, refresh)?;
        checks::end(0)
    }
    checks::write_placeholder(plan)?;
    let overlay = Overlay::mount(start)?;
    if let Some(overlay) = overlay.as_ref().filter(|_| plan.check.is_none()) {
        root::fill(overlay, plan, user, &mut enforced.missing)?;
    }
    let can_mount = mounts::part_for_files(start)?;
    if plan.overlaps && !can_mount && plan.slot != 0 && !plan.files.is_empty() {
        enforced
            .missing
            .push("the node may not mount, so the old and the new instance share their `mounts`".to_owned());
    }
    let mut given = files::place(plan, user, start.may_wait, can_mount)?;
    given.outside.extend(volumes::place(plan, user, can_mount, &mut enforced.missing)?);
    mount_points::mount_inside(&given)?;
    if let Some(overlay) = overlay {
        return Ok(Place { provided: root::enter(start, &overlay, given)?, is_read_only: true, shares_pids: false });
    }
    or_left_out(start, enforced, mounts::mounts(start))?;
    // This step resolves paths under `/proc` and `/sys`, which the next step may cover.
    close_own_groups(start, enforced);
    let controlled = mount_points::mount_outside(start, given)?;
    let hidden = hide_data_dir(start, enforced)?;
    if hidden.has_mounts {
        enforced.missing.extend(release::protect(plan).err().map(|error| error.to_string()));
    }
    let is_read_only = confinement.landlock.is_some() && hidden.has_mounts && mounts::close(start, &controlled)?;
    Ok(Place { provided: hidden.provided, is_read_only, shares_pids: false })
}

/// Enters the namespaces and working directory of a running instance.
fn beside(start: &Start<'_>, probe: &Probe) -> Result<Place, LaunchError> {
    let plan = start.plan;
    let pid = probe.pid.unwrap_or_default();
    let entered = beside::enter(pid, start.report).map_err(|e| LaunchError::Beside(e.into()))?;
    let has_mounts = entered.contains(CloneFlags::CLONE_NEWNS);
    let path = if plan.root.is_some() { Path::new(WORK_DIR) } else { &plan.work_dir };
    unistd::chdir(path).map_err(|e| WorkDirError::Enter { path: path.to_owned(), cause: e.into() })?;
    let is_read_only = has_mounts && (plan.confinement.landlock.is_some() || plan.root.is_some());
    Ok(Place { provided: Provided::default(), is_read_only, shares_pids: entered.contains(CloneFlags::CLONE_NEWPID) })
}

/// Applies the final restrictions and execs the program.
fn become_program(start: &Start<'_>, place: Place, mut enforced: Enforced) -> Result<Infallible, LaunchError> {
    let plan = start.plan;
    let opened;
    let binary = match start.binary {
        Some(binary) => binary,
        None => {
            opened = Binary::open(plan)?;
            &opened
        }
    };
    let program = Program::find(plan, start.invocation, binary, place.provided.is_named)?;
    let inodes = start.is_parked.then(|| park::Inodes::of(plan, &program));
    let enter = |directory: &String| {
        root::change_directory(plan, directory)
            .map_err(|e| WorkDirError::Enter { path: directory.into(), cause: e.into() })
    };
    // Landlock makes the current directory writable, which a release or the root of an image is not.
    let is_writable = plan.release.is_none() && plan.root.is_none();
    plan.directory.iter().filter(|_| is_writable).try_for_each(enter)?;
    restrict(start, &program, place, &mut enforced)?;
    plan.directory.iter().filter(|_| !is_writable).try_for_each(enter)?;
    open_files(start)?;
    if plan.check.is_some() {
        unblock_signals()?;
        program.check()?;
        checks::end(0)
    }
    if !plan.may_gain_privileges() {
        filter_calls(start, &mut enforced);
    }
    enforced.missing.extend(gaps(start));
    report_enforced(start, enforced);
    let released = inodes.map(|inodes| park::wait(plan, &inodes, start.report, program.binary())).transpose()?;
    // Until this report, the keeper knows that a child that has died did not run the program, and starts it again.
    if start.is_parked {
        report_ready(start);
    }
    unblock_signals()?;
    program.with_invocation(released.as_ref().unwrap_or(start.invocation)).begin(start.may_wait)
}

/// The first step of the keeper's child, whether program or init: enters the cgroups and maps the user.
pub(crate) fn settle(start: &Start<'_>) -> Result<(), LaunchError> {
    if let Some(group) = start.group {
        if !start.is_born_in_group {
            group.enter()?;
        }
        group.enter_others()?;
        if start.plan.new_root().is_some() {
            group.make_readable()?;
        }
    }
    start.user.map_or(Ok(()), namespaces::User::map)
}

/// Fails the start if `step` failed, unless the specification is best-effort.
fn or_left_out(start: &Start<'_>, enforced: &mut Enforced, step: Result<(), LaunchError>) -> Result<(), LaunchError> {
    match step {
        Err(error) if start.plan.confinement.best_effort => {
            enforced.missing.push(error.to_string());
            Ok(())
        }
        step => step,
    }
}

/// Runs the launch sequence. On failure, reports the error and exits.
pub(crate) fn run_order_or_exit(start: &Start<'_>) -> ! {
    exit_with_report(start.report, || run_order(start))
}

/// Runs the launch sequence in a child that borrows the keeper's memory. On failure, sets `has_failed` so that the
/// keeper retries with a fork, and exits.
pub(crate) fn try_order(start: &Start<'_>, has_failed: &Cell<bool>) -> ! {
    // Drop the error or panic payload here, so that nothing leaks in the keeper's memory.
    let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run_order(start).map_err(drop)));
    has_failed.set(true);
    // SAFETY: unlike `exit`, this runs no exit handlers, which belong to the keeper.
    unsafe { libc::_exit(EXIT_NOT_STARTED) }
}

/// Runs `action`, sends its error to the keeper, and exits. Nothing may unwind out of here, because the outer frames
/// are a copy of the spawner's loop.
pub(crate) fn exit_with_report(report: &OwnedFd, action: impl FnOnce() -> Result<Infallible, LaunchError>) -> ! {
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(action));
    let error = match outcome {
        Ok(Ok(never)) => match never {},
        Ok(Err(error)) => error.to_string(),
        Err(_) => "panic during start; see the keeper's log".to_owned(),
    };
    let mut packet = vec![REPORT_FAILED];
    packet.extend_from_slice(error.as_bytes());
    packet.truncate(REPORT_LEN_MAX);
    // Fails only if the keeper is gone.
    let _ = send(report.as_raw_fd(), &packet, MsgFlags::MSG_NOSIGNAL);
    // SAFETY: unlike `exit`, this runs no exit handlers, which belong to the keeper.
    unsafe { libc::_exit(EXIT_NOT_STARTED) }
}

/// Requests SIGKILL on the parent's death, then checks that the parent has not already died.
fn die_with_parent(start: &Start<'_>) -> Result<(), LaunchError> {
    prctl::set_pdeathsig(Signal::SIGKILL).map_err(|e| LaunchError::ParentDeath(e.into()))?;
    // A probe's parent may be in another PID namespace, and a probe exits within seconds anyway.
    if unistd::getppid() != start.parent && start.plan.probe().is_none() {
        return Err(LaunchError::ParentGone);
    }
    Ok(())
}

/// The kernel attaches the sender's PID to this packet, translated into the keeper's PID namespace.
fn report_ready(start: &Start<'_>) {
    // If the keeper is gone, the previous step noticed it, or the parent-death signal kills this process.
    let _ = send(start.report.as_raw_fd(), &[REPORT_READY], MsgFlags::MSG_NOSIGNAL);
}

/// Sets up file descriptors 0 (`/dev/null` by default), 1 and 2 (the pipes), or a terminal for all three. All others
/// close on exec.
fn descriptors(start: &Start<'_>) -> Result<(), LaunchError> {
    let failed = |number| move |e: Errno| LaunchError::Descriptor { number, cause: e.into() };
    match start.stdin {
        Some(stdin) => unistd::dup2_stdin(stdin.as_fd()).map_err(failed(0))?,
        None if has_open_input(start.plan) => {
            // A pipe never ends while it is also open for writing.
            let (read, _write) = unistd::pipe2(OFlag::O_CLOEXEC).map_err(failed(0))?;
            let both = File::options().read(true).write(true).open(format!("/proc/self/fd/{}", read.as_raw_fd()));
            let both = both.map_err(|e| LaunchError::Descriptor { number: 0, cause: e.into() })?;
            unistd::dup2_stdin(both.as_fd()).map_err(failed(0))?;
        }
        None => {
            let null = File::open("/dev/null").map_err(|e| LaunchError::Descriptor { number: 0, cause: e.into() })?;
            unistd::dup2_stdin(null.as_fd()).map_err(failed(0))?;
        }
    }
    unistd::dup2_stdout(start.stdout.as_fd()).map_err(failed(1))?;
    unistd::dup2_stderr(start.stderr.as_fd()).map_err(failed(2))?;
    if start.plan.terminal.is_some() {
        terminal::take_control().map_err(|e| LaunchError::Terminal(e.into()))?;
    }
    close_others_on_exec().map_err(|e| LaunchError::CloseOthers(e.into()))
}

fn has_open_input(plan: &LaunchPlan) -> bool {
    plan.new_root().is_some_and(|root| root.has_open_input)
}

/// Reopens standard input on a read-only mount, or on an image's own device. Through the host's mount, root could
/// change the mode and owner of `/dev/null`.
fn reopen_null() -> Result<(), LaunchError> {
    let failed = |e: Errno| LaunchError::Descriptor { number: 0, cause: e.into() };
    // SAFETY: standard input is open. `io::stdin` would allocate a buffer, which borrowed memory does not allow.
    let old = fstat(unsafe { BorrowedFd::borrow_raw(libc::STDIN_FILENO) }).map_err(failed)?;
    let null = File::options().read(true).custom_flags(libc::O_NONBLOCK | libc::O_NOFOLLOW).open("/dev/null");
    // A mount or a program may have replaced the device. A pipe without a writer reads the same.
    let new = match null.ok().filter(|null| fstat(null).is_ok_and(|new| new.st_rdev == old.st_rdev)) {
        Some(null) => OwnedFd::from(null),
        None => unistd::pipe2(OFlag::O_CLOEXEC).map_err(failed)?.0,
    };
    fcntl(&new, FcntlArg::F_SETFL(OFlag::empty())).and_then(|_| unistd::dup2_stdin(&new)).map_err(failed)
}

/// Makes the user the owner of the pipes or the terminal. Opening `/dev/stdout` and the like checks permissions, as for
/// any file.
fn own_output(start: &Start<'_>, user: &Identity) -> Result<(), LaunchError> {
    let (uid, gid) = (Uid::from_raw(user.uid), Gid::from_raw(user.gid));
    let output = [(libc::STDOUT_FILENO, start.stdout), (libc::STDERR_FILENO, start.stderr)];
    for (number, pipe) in start.stdin.map(|stdin| (libc::STDIN_FILENO, stdin)).into_iter().chain(output) {
        unistd::fchown(pipe, Some(uid), Some(gid)).map_err(|e| LaunchError::Descriptor { number, cause: e.into() })?;
    }
    Ok(())
}

/// Marks all file descriptors except the first three close-on-exec.
pub(crate) fn close_others_on_exec() -> nix::Result<()> {
    // SAFETY: only sets close-on-exec; every file descriptor stays usable by its owner until the exec.
    let result = unsafe { libc::syscall(libc::SYS_close_range, 3u32, u32::MAX, libc::CLOSE_RANGE_CLOEXEC) };
    Errno::result(result).map(drop)
}

/// The keeper's capabilities that the program keeps.
fn capabilities_to_keep(start: &Start<'_>, enforced: &mut Enforced) -> Result<Capabilities, CapabilityError> {
    let (kept, lacking) = capabilities_of(start.plan, start.capabilities);
    if !lacking.is_empty() {
        let error = CapabilityError::Lacking(lacking);
        if !start.plan.confinement.best_effort {
            return Err(error);
        }
        enforced.missing.push(error.to_string());
    }
    Ok(kept)
}

/// The capabilities that a plan's program keeps, and the names of requested ones that the keeper lacks.
pub(crate) fn capabilities_of(plan: &LaunchPlan, own: Capabilities) -> (Capabilities, Vec<&'static str>) {
    match (plan.confinement.capabilities, &plan.root) {
        (None, Some(root)) => (Capabilities(root.default_capabilities().0 & own.0), Vec::new()),
        // Without root, a program in an image has no other user or file to use capabilities on.
        (Some(_), Some(_)) if own == Capabilities::default() => (own, Vec::new()),
        (asked, _) => capabilities::to_keep(asked, runs_as_root(plan), own),
    }
}

/// The system calls that seccomp must deny because they bypass Landlock's rules or a quota. In strict mode, operations
/// that Landlock cannot restrict are denied entirely.
pub(crate) fn calls_beside(plan: &LaunchPlan) -> Beside {
    let quotas = plan.confinement.limits.disk_max > 0 || plan.volumes.iter().any(|volume| volume.len_max.is_some());
    let Some(landlock) = &plan.confinement.landlock else { return Beside { quotas, ..Beside::default() } };
    Beside {
        ports: landlock.bind_ports.is_some() || landlock.connect_ports.is_some(),
        written: !landlock.paths.iter().any(|rule| rule.modes.write && rule.modes.execute),
        sockets: plan.confinement.require_strict && !landlock::restricts_sockets(),
        modes: plan.confinement.require_strict && !unistd::geteuid().is_root(),
        // Many servers call listen(2) again on the sockets that they are passed.
        listening: plan.confinement.require_strict
            && landlock.bind_ports.as_ref().is_some_and(Vec::is_empty)
            && plan.sockets.is_empty(),
        quotas,
    }
}

/// The requested restrictions that neither Landlock nor the seccomp filter enforces completely, one line each.
fn gaps(start: &Start<'_>) -> impl Iterator<Item = String> + use<> {
    let (beside, kept) = (calls_beside(start.plan), capabilities_of(start.plan, start.capabilities).0);
    let has = |name| Capabilities::named(name).is_some_and(|capability| kept.has(capability));
    let bind_ports = start.plan.confinement.landlock.as_ref().and_then(|landlock| landlock.bind_ports.as_ref());
    let gaps = [
        (
            bind_ports.is_some_and(|ports| !ports.contains(&0)) && !beside.listening,
            "`bindPorts` does not cover the random port of a socket that listens without `bind`",
        ),
        (
            has("SYS_ADMIN") && (beside.ports || beside.sockets || beside.modes),
            "the program has SYS_ADMIN, so it can use system calls that bypass its Landlock rules",
        ),
        (has("NET_RAW") && beside.ports, "the program has NET_RAW, so raw sockets bypass its port rules"),
        (
            (has("SYS_ADMIN") || has("SYS_RESOURCE")) && beside.quotas,
            "the program has SYS_ADMIN or SYS_RESOURCE, so it can exceed its disk limits",
        ),
    ];
    gaps.into_iter().filter(|(is_open, _)| *is_open).map(|(_, gap)| gap.to_owned())
}

fn runs_as_root(plan: &LaunchPlan) -> bool {
    plan.identity.as_ref().map_or_else(|| unistd::geteuid().is_root(), |user| user.uid == 0)
}

/// Whether a program could leave its cgroup and should be prevented from it. Only root can leave, and a program that
/// keeps SYS_ADMIN is trusted with the host. An image has no writable cgroup file system.
pub(crate) fn could_leave_its_group(plan: &LaunchPlan, own: Capabilities) -> bool {
    let kept = capabilities_of(plan, own).0;
    runs_as_root(plan) && plan.root.is_none() && !Capabilities::named("SYS_ADMIN").is_some_and(|admin| kept.has(admin))
}

/// Moves a program that could leave its cgroup into a mount namespace where it cannot. This must precede entering the
/// working directory, because it changes to the namespace's root. The user did not request this protection, so a
/// failure is only reported.
fn enter_closed_groups(start: &Start<'_>, enforced: &mut Enforced) {
    let entered = match start.closed_groups {
        Some(Ok(namespace)) if !has_own_mounts(start) => cgroupfs::enter(*namespace).map_err(|e| e.to_string()),
        Some(Err(error)) if !has_own_mounts(start) => Err(error.clone()),
        _ => return,
    };
    enforced.missing.extend(entered.err());
}

/// The equivalent of [`enter_closed_groups`] for a program with its own mount namespace.
fn close_own_groups(start: &Start<'_>, enforced: &mut Enforced) {
    if start.closed_groups.is_some() && has_own_mounts(start) {
        enforced.missing.extend(cgroupfs::make_read_only().err().map(|error| error.to_string()));
    }
}

/// Hides the files of the node and of other instances from a program that could read them regardless of their modes.
/// The user did not request this protection, so a failure is only reported.
///
/// A non-root keeper would need a user namespace for this, in which the host's files appear to belong to `nobody`.
/// `ssh`, for example, then rejects its configuration. A non-root keeper therefore hides files only from programs that
/// already have a mount namespace.
fn hide_data_dir(start: &Start<'_>, enforced: &mut Enforced) -> Result<Hidden, LaunchError> {
    let kept = capabilities_of(start.plan, start.capabilities).0;
    // A program that may mount is trusted with the host, and its mounts are meant to be visible there.
    let has_host = Capabilities::named("SYS_ADMIN").is_some_and(|admin| kept.has(admin));
    let is_root = start.user.is_none() && unistd::geteuid().is_root();
    let confinement = &start.plan.confinement;
    let is_open = confinement.reach == Some(Reach::Host);
    let can_hide = has_own_mounts(start) || (is_root && (!has_host || confinement.reach == Some(Reach::Own)));
    let nothing = Hidden { has_mounts: has_own_mounts(start), provided: Provided::default() };
    if is_root && has_host && !is_open && !can_hide {
        enforced
            .missing
            .push("the program has SYS_ADMIN, so it can see the files of narun and of other instances".to_owned());
    }
    if !can_hide || (is_open && confinement.landlock.is_none()) {
        return Ok(nothing);
    }
    if !has_own_mounts(start)
        && let Err(error) = mounts::part()
    {
        enforced.missing.push(error.to_string());
        return Ok(nothing);
    }
    let hidden = if is_open { Ok(Provided::default()) } else { mounts::hide(start) };
    let provided = match hidden {
        Err(error @ LaunchError::Hide(_)) => {
            enforced.missing.push(error.to_string());
            Provided::default()
        }
        hidden => hidden?,
    };
    Ok(Hidden { has_mounts: true, provided })
}

/// The result of [`hide_data_dir`].
struct Hidden {
    /// Whether this process has its own mount namespace.
    has_mounts: bool,
    provided: Provided,
}

fn has_own_mounts(start: &Start<'_>) -> bool {
    start.spaces.contains(CloneFlags::CLONE_NEWNS)
}

/// Sets the requested open file limit, or restores the keeper's original limit. Until exec, a borrowing child has
/// copies of all the keeper's file descriptors, which may exceed the limit. This step must therefore come after
/// everything is opened.
fn open_files(start: &Start<'_>) -> Result<(), LaunchError> {
    let (soft, hard) = root::kernel::open_files(start.plan).map_or(start.open_files, |it| (it.soft, it.hard));
    let failed = |e: Errno| LaunchError::OpenFiles { wanted: hard, own: start.open_files.1, cause: e.into() };
    setrlimit(Resource::RLIMIT_NOFILE, soft, hard).map_err(failed)
}

/// Disables core dumps, so that a program's memory, including its secrets, is never written out.
fn no_core_dumps() -> Result<(), LaunchError> {
    /// Smaller than any dump, so no file is written. Unlike 0, this value also stops the kernel from piping the dump to
    /// a program (core(5), "Piping core dumps to a program").
    const CORE: rlim_t = 1;
    // An unprivileged user cannot raise a hard limit of 0. The administrator who set it is responsible for piped dumps.
    if getrlimit(Resource::RLIMIT_CORE).is_ok_and(|(_, hard)| hard >= CORE) {
        setrlimit(Resource::RLIMIT_CORE, CORE, CORE).map_err(|e| LaunchError::CoreDumps(e.into()))?;
    }
    Ok(())
}

fn is_parted(plan: &LaunchPlan) -> bool {
    !matches!(plan.confinement.reach, Some(Reach::Signals | Reach::Host))
}

fn restrict(
    start: &Start<'_>,
    program: &Program<'_>,
    place: Place,
    enforced: &mut Enforced,
) -> Result<(), LandlockError> {
    let confinement = &start.plan.confinement;
    let is_parted = is_parted(start.plan);
    let Some(landlock) = &confinement.landlock else {
        if confinement.reach != Some(Reach::Host) && start.plan.root.is_none() {
            landlock::part(is_parted, place.shares_pids, enforced);
        }
        return Ok(());
    };
    // A workflow step is run by narun, which needs its shared libraries.
    let with_libraries = start.plan.is_step().then(|| {
        let groups = landlock.groups.iter().copied().chain([confinement::Group::Shared]).collect();
        let in_image = runner::is_used(start.plan).then(|| runner::FOLDER.to_owned());
        let in_image = in_image.map(|path| PathRule { path, modes: Modes::of_letters("rx") });
        Landlock { groups, paths: landlock.paths.iter().cloned().chain(in_image).collect(), ..landlock.clone() }
    });
    let release = start.plan.release_dir();
    let notify_socket = place.provided.has_notify_socket.then(|| systemd::private_path(start));
    let asked = landlock::Asked {
        landlock: with_libraries.as_ref().unwrap_or(landlock),
        is_strict: confinement.require_strict,
        is_best_effort: confinement.best_effort,
        work_dir: &start.plan.work_dir,
        files: &start.plan.files,
        volumes: &start.plan.volumes,
        release: release.as_deref(),
        notify_socket: notify_socket.as_deref(),
        binary: program.binary(),
        interpreters: &program.interpreters(),
        may_wait: start.may_wait,
        is_parted,
        shares_pids: place.shares_pids,
        keeps_modes: place.is_read_only || calls_beside(start.plan).modes,
    };
    landlock::restrict(&asked, enforced)
}

/// Installs the seccomp filter. The user did not request it, so a kernel without seccomp is only reported.
fn filter_calls(start: &Start<'_>, enforced: &mut Enforced) {
    if start.plan.root.as_ref().is_none_or(|root| !root.is_unfiltered)
        && let Err(error) = start.filter.install()
    {
        enforced.missing.push(error.to_string());
    }
}

/// Reports the confinement in effect.
fn report_enforced(start: &Start<'_>, mut enforced: Enforced) {
    if enforced == Enforced::default() {
        return;
    }
    loop {
        let mut packet = vec![REPORT_ENFORCED];
        minicbor::encode(&enforced, &mut packet).expect("encoding into memory does not fail");
        if packet.len() <= REPORT_LEN_MAX {
            // If the keeper is gone, the parent-death signal kills this process.
            let _ = send(start.report.as_raw_fd(), &packet, MsgFlags::MSG_NOSIGNAL);
            return;
        }
        // Only dozens of maximum-length paths get here. Replace the second half with a count.
        let left_out = enforced.missing.split_off(enforced.missing.len() / 2).len();
        enforced.missing.push(format!("and {left_out} more"));
    }
}

/// Unblocks all signals. The spawner blocks them, and so does the keeper while a child borrows its memory.
/// This step comes last, so that a fatal signal cannot interrupt another step.
fn unblock_signals() -> Result<(), LaunchError> {
    SigSet::empty().thread_set_mask().map_err(|e| LaunchError::SignalMask(e.into()))
}
