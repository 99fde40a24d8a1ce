//! One run in the keeper's table, from fork to acknowledgement. Shell.
//!
//! ```text
//! Starting --report closed--> Running --child reaped--> Ending --tree empty, pipes drained--> Over
//!     \--report failed, child reaped--> (out of the table)
//! ```

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use nix::sys::epoll::EpollFlags;
use nix::sys::resource::rlim_t;
use nix::unistd::Pid;

use narun_core::confinement::Enforced;
use narun_core::network::Names;
use narun_core::plan::{Ended, Kept, LaunchPlan, Notified, Probe, Stop};
use narun_core::shell_error::ShellError;
use narun_core::temporary;
use narun_core::time::Wall;
use narun_sys::cause::Cause;
use narun_sys::clock;

use super::input::Input;
use super::redaction::Redaction;
use super::report::{Report, Reported};
use super::serve::boot_clock;
use super::spawn::{self, Ends, Exec, Grouping, SpawnContext, SpawnError, Spawned, Tree, Watched};
use super::told::Told;
use crate::forward::Forward;
use crate::logs::frame::{CHUNK_LEN_MAX, Stream};
use crate::logs::writer::LogWriter;
use crate::namespace::SETTLES_WITHIN;
use crate::network::{self, NetworkHandle};
use crate::pidfd::PidFd;
use crate::sandbox::namespaces;
use crate::tree_usage::Processes;
use crate::{checks, plain_step, systemd};

/// The most bytes read from a pipe after the process tree is gone. This is the largest capacity that a program can give
/// a pipe by default (pipe(7), /proc/sys/fs/pipe-max-size). The keeper does not wait for further output from an outside
/// process that was passed the pipe.
const DRAIN_MAX: usize = 1024 * 1024;

/// The number of bytes kept from the output of a health check command.
const SAID_LEN_MAX: usize = 256;

/// A run's file descriptor that the keeper polls.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Part {
    // These two also index the streams of `Redaction`.
    Stdout,
    Stderr,
    Report,
    Group,
    Forward,
    Notify,
}

impl Part {
    pub(super) const ALL: [Part; 6] =
        [Part::Stdout, Part::Stderr, Part::Report, Part::Group, Part::Forward, Part::Notify];

    /// The log stream that this part feeds.
    fn stream(self) -> Option<Stream> {
        match self {
            Part::Stdout => Some(Stream::Stdout),
            Part::Stderr => Some(Stream::Stderr),
            Part::Report | Part::Group | Part::Forward | Part::Notify => None,
        }
    }

    /// The epoll events to wait for.
    pub(super) fn interest(self) -> EpollFlags {
        match self {
            // Edge-triggered, because the file stays ready until it is read through this file descriptor, which never
            // happens.
            Part::Group => EpollFlags::EPOLLPRI | EpollFlags::EPOLLET,
            _ => EpollFlags::EPOLLIN,
        }
    }
}

/// The stage of a run.
#[derive(Debug)]
enum Stage {
    /// Forked, but the program is not yet known to be running.
    Starting {
        /// Set if the start has failed and only reaping the child remains.
        failure: Option<String>,
    },
    Running,
    /// The first process has exited, and the rest of its tree is being stopped.
    Ending(Ended),
    /// Finished, but not yet acknowledged.
    Over(Ended),
}

/// A change in a run's state.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum StateChange {
    /// The program is running.
    Launched,
    /// The program could not be started, and no process remains.
    Failed(String),
    /// The process tree is gone. The pipes must still be drained.
    Over(Ended),
}

/// One run.
#[derive(Debug)]
pub(super) struct Instance {
    plan: LaunchPlan,
    number: u64,
    child: Pid,
    /// Whether the child was reaped, after which its PID may be reused.
    is_reaped: bool,
    /// The first process, once it has reported that it is about to exec.
    program: Option<Pid>,
    /// Also `None` if the process exited before it could be opened.
    pidfd: Option<PidFd>,
    tree: Tree,
    /// Standard output, or the terminal.
    stdout: Option<File>,
    stderr: Option<File>,
    /// The ends of the program's input and output that are to be passed to the node.
    handed: Vec<OwnedFd>,
    pub(super) input: Input,
    report: Option<Report>,
    /// Port forwarding to the host, if any.
    forward: Option<Forward>,
    /// The run's own network, until the run has finished.
    network: Option<NetworkHandle>,
    /// The program's status notifications, if enabled.
    told: Option<Told>,
    /// The keeper's file descriptor limit.
    descriptors_max: rlim_t,
    stage: Stage,
    started_at: Wall,
    /// The confinement in effect.
    enforced: Enforced,
    /// A signal to deliver once the program is running.
    early_signal: Option<i32>,
    /// The stop signal, and when it was sent.
    asked: Option<(i32, Instant)>,
    /// The time beyond which the program cannot extend its grace period, if the keeper is stopping it.
    grace_limit: Option<Instant>,
    /// Whether the whole tree was killed.
    is_killed: bool,
    was_stopped: bool,
    /// Whether the keeper has stopped the program because of its time limit.
    is_timed_out: bool,
    /// The processes that outlived the first process, if no stop was requested.
    leftovers: Option<Leftovers>,
    /// A message to append to the instance's log.
    notice: Option<String>,
    redaction: Redaction,
    /// The start of a health check command's output.
    said: Vec<u8>,
    /// A job's report.
    left_behind: Option<String>,
    /// Whether this is a workflow step that runs without a step runner.
    is_plain_step: bool,
}

/// The state of processes that outlived the first process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Leftovers {
    /// They may exit on their own until this deadline.
    Awaited(Instant),
    /// They were sent the stop signal, and are killed at this deadline.
    Asked(Instant),
}

impl Instance {
    /// Forks a run. `number` identifies its file descriptors in epoll, and `own` lists the processes of its service.
    pub(super) fn start(
        plan: LaunchPlan,
        exec: Exec,
        redaction: Redaction,
        number: u64,
        own: &[i32],
        network: Option<NetworkHandle>,
        context: &mut SpawnContext,
    ) -> Result<Self, SpawnError> {
        // Under an init, the keeper does not see the program exit, so it could not stop the program's process group.
        let has_init =
            !matches!(context.grouping, Grouping::Groups { .. }) || !namespaces::asked(&plan.confinement).is_empty();
        let shortcut = if has_init { None } else { plain_step::shortcut(&plan) };
        let is_plain_step = shortcut.is_some();
        let Spawned { child, tree, ends, report, mut missing } =
            spawn::spawn(&plan, exec, shortcut, own, network.as_ref(), context)?;
        if plan.network.is_some() && !network::is_available() {
            missing.push(network::NEEDS_ROOT.to_owned());
        }
        if !plan.teams.ids.is_empty() && !network::is_available() {
            missing.push(format!("{}: the node does not run as root", network::UNFILTERED));
        }
        let Ends { mut stdin, stdout, stderr } = ends;
        let input = Input::new(stdin.take_if(|_| !plan.is_handed()));
        let (stdout, stderr, handed) = match plan.is_handed() {
            true => (None, None, stdin.into_iter().chain([stdout]).chain(stderr).map(OwnedFd::from).collect()),
            false => (Some(stdout), stderr, Vec::new()),
        };
        Ok(Self {
            plan: plan.without_values(),
            number,
            child,
            is_reaped: false,
            program: None,
            pidfd: None,
            tree,
            stdout,
            stderr,
            handed,
            input,
            report: Some(report),
            forward: None,
            network,
            told: None,
            descriptors_max: context.open_files.1,
            stage: Stage::Starting { failure: None },
            started_at: clock::now(),
            enforced: Enforced { missing, ..Enforced::default() },
            early_signal: None,
            asked: None,
            grace_limit: None,
            is_killed: false,
            was_stopped: false,
            is_timed_out: false,
            leftovers: None,
            notice: None,
            redaction,
            said: Vec::new(),
            left_behind: None,
            is_plain_step,
        })
    }

    /// Makes a parked child the run of `plan`, and lets it exec. Returns false if the child is gone.
    pub(super) fn release(&mut self, plan: &LaunchPlan) -> bool {
        let variables = plan.run_variables();
        let is_sent = self.report.as_ref().is_some_and(|report| report.release(&variables));
        self.plan.set_run_variables(variables);
        (self.plan.run, self.started_at) = (plan.run, clock::now());
        is_sent
    }

    /// The processes in the run's cgroup, or only the first process if there is no cgroup.
    pub(super) fn processes(&self) -> Vec<i32> {
        let group = self.tree.group.as_ref().map(|watched| watched.group.processes());
        group.unwrap_or_else(|| self.program.iter().map(|pid| pid.as_raw()).collect())
    }

    pub(super) fn plan(&self) -> &LaunchPlan {
        &self.plan
    }

    pub(super) fn redaction(&self) -> &Redaction {
        &self.redaction
    }

    /// The number that identifies the run's file descriptors in epoll.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// The keeper's direct child for this run.
    pub(super) fn child(&self) -> Pid {
        self.child
    }

    pub(super) fn started_at(&self) -> Wall {
        self.started_at
    }

    /// The first process's PID and start time, once the program is running.
    pub(super) fn launched(&self) -> Option<(u32, Wall)> {
        let program = self.program.filter(|_| !matches!(self.stage, Stage::Starting { .. }))?;
        Some((program.as_raw().unsigned_abs(), self.started_at))
    }

    /// The confinement in effect.
    pub(super) fn enforced(&self) -> &Enforced {
        &self.enforced
    }

    /// The exit status, if the run has finished.
    pub(super) fn over(&self) -> Option<Ended> {
        match self.stage {
            Stage::Over(ended) => Some(ended),
            _ => None,
        }
    }

    /// The state reported to a reconnecting node, or `None` for a check.
    pub(super) fn kept(&self) -> Option<Kept> {
        self.plan.check.is_none().then(|| Kept {
            plan: self.plan.clone(),
            pid: self.launched().map_or(self.child.as_raw().unsigned_abs(), |(pid, _)| pid),
            started_at: self.started_at,
            ended: self.over(),
            enforced: self.enforced.clone(),
            report: self.left_behind.clone(),
            is_starting: self.is_starting(),
        })
    }

    /// Whether this cgroup2 path is inside the run's cgroup.
    pub(super) fn holds(&self, path: &str) -> bool {
        self.tree.group.as_ref().is_some_and(|watched| watched.group.holds(path))
    }

    /// The first non-empty line of a health check command's output.
    pub(super) fn first_words(&self) -> String {
        let text = String::from_utf8_lossy(&self.said);
        text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default().to_owned()
    }

    /// Reads a job's report before its directory is removed. Returns the exit status to report to the node.
    fn conclude(&mut self, ended: Ended) -> Ended {
        let report = self.plan.is_ledger_run.then(|| checks::left_behind(&self.plan.work_dir)).flatten();
        self.left_behind = report.and_then(|report| self.redaction.report(report, &mut self.notice));
        // A report exists if the step runner was started after all.
        if !self.is_plain_step || self.left_behind.is_some() {
            return ended;
        }
        let (ended, report) =
            plain_step::conclude(&self.plan, ended, self.asked.is_some(), ended.at.since(self.started_at));
        if let Some(error) = &report.error {
            self.notice.get_or_insert_default().push_str(&format!("error: {error}\n"));
        }
        self.left_behind =
            serde_json::to_string(&report).ok().and_then(|report| self.redaction.report(report, &mut self.notice));
        ended
    }

    /// Signals the process group of a plain step, as its runner would. Returns false if this is not a plain step or the
    /// process group does not exist.
    fn signal_step(&self, number: i32) -> bool {
        // SAFETY: takes no pointers. A PID is not reused while its process group has members.
        self.program.is_some_and(|leader| self.is_plain_step && unsafe { libc::killpg(leader.as_raw(), number) } == 0)
    }

    /// The job's report, if any.
    pub(super) fn left_behind(&self) -> Option<&String> {
        self.left_behind.as_ref()
    }

    /// Whether any process of the run may still be running.
    pub(super) fn is_alive(&self) -> bool {
        self.over().is_none()
    }

    /// The file descriptor of a part, while it is open.
    pub(super) fn part(&self, part: Part) -> Option<BorrowedFd<'_>> {
        match part {
            Part::Stdout => self.stdout.as_ref().map(AsFd::as_fd),
            Part::Stderr => self.stderr.as_ref().map(AsFd::as_fd),
            Part::Report => self.report.as_ref().map(AsFd::as_fd),
            Part::Group => self.tree.group.as_ref().filter(|_| self.is_alive()).map(|watched| watched.events.as_fd()),
            Part::Forward => self.forward.as_ref().map(AsFd::as_fd),
            Part::Notify => self.told.as_ref().map(AsFd::as_fd),
        }
    }

    /// Closes a part. It must already be removed from epoll.
    pub(super) fn close(&mut self, part: Part) {
        match part {
            Part::Stdout => self.stdout = None,
            Part::Stderr => self.stderr = None,
            Part::Report => self.report = None,
            Part::Group => {}
            Part::Forward => self.forward = None,
            Part::Notify => {
                if self.told.take().is_some() {
                    // The program may have removed the socket itself.
                    let _ = fs::remove_file(systemd::notify_path(&self.plan.work_dir, &self.plan.run));
                }
            }
        }
    }

    /// Takes the ends of input and output that are to be passed to the node.
    pub(super) fn take_handed(&mut self) -> Vec<OwnedFd> {
        std::mem::take(&mut self.handed)
    }

    /// The master side of the run's terminal, if any.
    pub(super) fn terminal(&self) -> Option<&File> {
        self.stdout.as_ref().filter(|_| self.plan.terminal.is_some())
    }

    /// Whether the program is not yet running.
    pub(super) fn is_starting(&self) -> bool {
        matches!(self.stage, Stage::Starting { .. })
    }

    /// Whether terminal output is being held back because it might be the start of a secret. A user may be waiting to
    /// see it.
    pub(super) fn holds_echo(&self) -> bool {
        self.plan.terminal.is_some() && self.redaction.holds_echo()
    }

    /// Writes the held-back terminal output to the log.
    pub(super) fn show_echo(&mut self, log: &mut LogWriter) {
        if let Some(stdout) = self.redaction.stream(Part::Stdout as usize) {
            log.append(self.plan.known_run(), Stream::Stdout, &stdout.release());
        }
    }

    /// Copies one read of output to the log. Returns whether more may follow.
    pub(super) fn copy_output(&mut self, part: Part, log: &mut LogWriter) -> bool {
        let mut buffer = [0; CHUNK_LEN_MAX];
        matches!(self.copy_once(part, log, &mut buffer), Copied::Bytes(_) | Copied::NothingYet)
    }

    /// Copies the remaining output to the log, and ends this run's log.
    pub(super) fn drain(&mut self, log: &mut LogWriter) {
        let mut buffer = [0; CHUNK_LEN_MAX];
        for part in [Part::Stdout, Part::Stderr] {
            let mut drained = 0;
            while drained < DRAIN_MAX {
                match self.copy_once(part, log, &mut buffer) {
                    Copied::Bytes(len) => drained += len,
                    Copied::NothingYet | Copied::End => break,
                }
            }
            if let (Some(redactor), Some(stream)) = (self.redaction.stream(part as usize), part.stream()) {
                let rest = redactor.finish();
                match self.plan.probe().filter(|probe| !probe.is_logged) {
                    Some(_) => self.said.extend(rest.iter().take(SAID_LEN_MAX - self.said.len())),
                    None => log.append(self.plan.known_run(), stream, &rest),
                }
            }
        }
        log.end(self.plan.known_run());
    }

    fn copy_once(&mut self, part: Part, log: &mut LogWriter, buffer: &mut [u8]) -> Copied {
        let pipe = match part {
            Part::Stdout => &mut self.stdout,
            Part::Stderr => &mut self.stderr,
            Part::Report | Part::Group | Part::Forward | Part::Notify => return Copied::End,
        };
        let (Some(pipe), Some(stream)) = (pipe, part.stream()) else { return Copied::End };
        match pipe.read(buffer) {
            Ok(0) => Copied::End,
            Ok(len) => {
                let hidden = self.redaction.stream(part as usize).map(|redactor| redactor.push(&buffer[..len]));
                let text = hidden.as_deref().unwrap_or(&buffer[..len]);
                match self.plan.probe().filter(|probe| !probe.is_logged) {
                    Some(_) => self.said.extend(text.iter().take(SAID_LEN_MAX - self.said.len())),
                    None => log.append(self.plan.known_run(), stream, text),
                }
                Copied::Bytes(len)
            }
            Err(e) if matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Copied::NothingYet,
            // Reading a pipe does not fail. If it did, no more data could be read.
            Err(_) => Copied::End,
        }
    }

    /// Reads what the child has reported so far.
    pub(super) fn read_report(&mut self) -> Option<StateChange> {
        loop {
            let Stage::Starting { failure } = &mut self.stage else { return None };
            match self.report.as_ref().map_or(Reported::Closed, Report::next) {
                Reported::Ready(pid) => {
                    self.program = Some(pid);
                    self.pidfd = PidFd::open(pid).ok();
                }
                Reported::Enforced(enforced) => {
                    self.enforced.landlock_abi = enforced.landlock_abi;
                    self.enforced.address = enforced.address;
                    self.enforced.missing.extend(enforced.missing);
                }
                Reported::Failed(error) => *failure = Some(error),
                Reported::Ports(sockets) => {
                    if let Err(errno) =
                        sockets.and_then(|sockets| forward(&mut self.forward, sockets, self.descriptors_max))
                    {
                        *failure = Some(format!("cannot forward its ports: {}", Cause::from(errno)));
                        self.kill_tree();
                    }
                }
                Reported::Notify(socket) => self.told = socket.map(|socket| Told::on(socket, boot_clock())),
                Reported::Nothing => return None,
                Reported::Closed if failure.is_some() => return None,
                Reported::Closed if self.program.is_none() => {
                    *failure = Some("it was killed before it could start".to_owned());
                    return None;
                }
                Reported::Closed => break,
            }
        }
        self.stage = Stage::Running;
        self.started_at = clock::now();
        if let Some(signal) = self.early_signal.take() {
            self.signal(signal);
        }
        Some(StateChange::Launched)
    }

    /// Whether the start report is complete.
    pub(super) fn report_is_over(&self) -> bool {
        !matches!(self.stage, Stage::Starting { failure: None })
    }

    /// Records that the child was reaped with this wait status, and stops the rest of the tree. If a stop was
    /// requested, the remaining processes get the rest of the grace period, because a start script without `exec` exits
    /// before its server. Otherwise they get a grace period of their own.
    pub(super) fn reaped(&mut self, status: i32) {
        let told = self.tree.init.as_ref().and_then(|init| spawn::handed_on(&init.status));
        let (status, left_behind) = told.unwrap_or((status, 0));
        self.is_reaped = true;
        self.pidfd = None;
        if self.asked.is_none() {
            self.signal_step(libc::SIGKILL);
        }
        let has_run = !matches!(self.stage, Stage::Starting { .. }) && self.plan.check.is_none();
        match (self.asked, &self.tree) {
            // An init has already signalled the rest of its namespace, and is the last process to exit.
            (Some((signal, _)), Tree { group: Some(watched), init: None, .. }) if !self.is_killed => {
                // A step's process group was already signalled. Many programs abort on a second signal.
                watched.group.signal_except(signal, self.program.filter(|_| self.is_plain_step));
            }
            (None, Tree { group: Some(_), init: None, .. }) if has_run && !self.is_killed => {
                self.leftovers = Some(Leftovers::Awaited(Instant::now() + SETTLES_WITHIN));
            }
            _ => self.kill_tree(),
        }
        if !matches!(self.stage, Stage::Starting { .. }) {
            self.stage = Stage::Ending(Ended { left_behind, is_timed_out: self.is_timed_out, ..ended(status) });
        }
        if left_behind > 0 {
            self.notice = Some(notice(&self.plan, left_behind, &[]));
        }
    }

    /// Stops the processes that outlived the first process and did not exit on their own, using the plan's signal and
    /// grace period.
    fn end_leftovers(&mut self, now: Instant) {
        let (Some(leftovers), Some(Watched { group, .. })) = (self.leftovers, &self.tree.group) else { return };
        match leftovers {
            Leftovers::Awaited(until) if until <= now => {
                let names = group.names();
                if names.is_empty() {
                    // The remaining processes have left the v2 cgroup, and are found through the v1 cgroups.
                    return self.kill_tree();
                }
                let Stop { signal, grace_ms } = self.plan.stop;
                group.signal(signal);
                let left_behind = u32::try_from(names.len()).unwrap_or(u32::MAX);
                if let Stage::Ending(ended) = &mut self.stage {
                    ended.left_behind = left_behind;
                }
                self.notice = Some(notice(&self.plan, left_behind, &names));
                // A concurrent fork could have escaped the SIGKILL, so kill the cgroup immediately.
                let grace = Duration::from_millis(if signal == libc::SIGKILL { 0 } else { grace_ms });
                self.leftovers = Some(Leftovers::Asked(now + grace));
            }
            Leftovers::Asked(until) if until <= now => {
                self.leftovers = None;
                self.kill_tree();
            }
            _ => {}
        }
    }

    /// Takes the pending message for the instance's log.
    pub(super) fn take_notice(&mut self) -> Option<String> {
        self.notice.take().map(|notice| self.redaction.text(notice.as_bytes()))
    }

    /// Completes or fails the run if its process tree is gone.
    #[tracing::instrument(name = "run", skip_all, fields(id = %self.plan.run))]
    pub(super) fn finish(&mut self) -> Option<StateChange> {
        match self.tree.group.as_ref().map(|watched| watched.group.is_populated()) {
            Some(Ok(true)) => {
                self.end_leftovers(Instant::now());
                if let Some(Watched { group, .. }) = self.tree.group.as_ref().filter(|_| self.is_killed) {
                    group.kill_strays();
                }
                return None;
            }
            Some(Err(error)) => {
                tracing::warn!(instance = %self.plan.instance, %error, "cannot check whether a process tree has exited");
            }
            Some(Ok(false)) | None => {}
        }
        if let Some(Watched { group, .. }) = &self.tree.group {
            // Read the OOM kill counts before the cgroups are removed.
            if let Stage::Ending(ended) = &mut self.stage {
                let killed = group.killed_for_memory();
                (ended.oom_kills, ended.out_of_memory) = (killed.count, killed.whose);
                if let Some(above) = killed.above {
                    self.notice.get_or_insert_default().push_str(&format!(
                        "the kernel killed processes of this instance, because the cgroup `{}` reached its memory limit\n",
                        above.display()
                    ));
                }
            }
            if let Err(error) = group.remove() {
                tracing::warn!(instance = %self.plan.instance, %error, "cannot remove a cgroup");
            }
        }
        if let Some(record) = self.tree.init.as_ref().and_then(|init| init.record.as_ref()) {
            record.remove();
        }
        self.network = None;
        match &mut self.stage {
            Stage::Starting { failure } => Some(StateChange::Failed(failure.take().unwrap_or_default())),
            Stage::Ending(ended) => {
                let ended = *ended;
                let ended = self.conclude(ended);
                self.stage = Stage::Over(ended);
                Some(StateChange::Over(ended))
            }
            Stage::Running | Stage::Over(_) => None,
        }
    }

    /// Replaces the names that resolve in the run's own network.
    #[tracing::instrument(name = "run", skip_all, fields(id = %self.plan.run))]
    pub(super) fn set_names(&mut self, names: Names) {
        let Some((handle, network)) = self.network.as_ref().zip(self.plan.network.as_mut()) else { return };
        match handle.set_names(names.clone()) {
            Ok(()) => network.names = names,
            Err(error) => {
                tracing::warn!(instance = %self.plan.instance, %error, "cannot update the names in a network");
            }
        }
    }

    /// Kills the run if it has a handle, because its packets are no longer translated or filtered.
    pub(super) fn lose_network(&mut self) {
        if self.network.take().is_some() {
            self.notice.get_or_insert_default().push_str("killed: the keeper's network worker has exited\n");
            self.kill_tree();
        }
    }

    /// Forwards pending traffic on the run's ports.
    pub(super) fn serve_ports(&mut self) {
        if let Some(forward) = &mut self.forward {
            forward.serve();
        }
    }

    /// Reads the program's status notifications. Returns whether its requests have changed.
    pub(super) fn hear(&mut self) -> bool {
        let before = self.notified();
        if let Some(told) = &mut self.told {
            told.hear(boot_clock(), &self.redaction);
        }
        self.notified() != before
    }

    /// What the program has requested through its notifications.
    pub(super) fn notified(&self) -> Notified {
        self.told.as_ref().map(|told| told.state.notified()).unwrap_or_default()
    }

    /// The end of the grace period, if the program has extended it beyond `now`. The keeper applies it only to the
    /// stops that it completes itself, and never to an expired lease.
    pub(super) fn extended_grace(&self, now: Instant) -> Option<Instant> {
        let until = now + self.notified().stop_until?.since(boot_clock());
        Some(self.grace_limit.map_or(until, |limit| limit.min(until))).filter(|until| *until > now)
    }

    /// Why the program is unhealthy according to its own notifications, if it is.
    pub(super) fn wrong(&self, probe: &Probe) -> Option<String> {
        match &self.told {
            Some(told) => told.state.wrong(boot_clock(), probe.silent_max_ms),
            None => Some("it was started without a notification socket".to_owned()),
        }
    }

    /// Takes the run's connections to the host after it has exited, so that its remaining data can be delivered.
    pub(super) fn take_forward(&mut self) -> Option<Forward> {
        self.forward.take()
    }

    /// Whether the child was reaped but the rest of the tree has not exited.
    pub(super) fn is_ending(&self) -> bool {
        self.is_reaped && self.is_alive()
    }

    /// The log message for killing a program that was stopping.
    pub(super) fn kill_notice(&self) -> Option<String> {
        match self.asked.map(|(_, at)| at.elapsed().as_secs_f64().round()) {
            Some(_) if self.is_timed_out && self.is_killed => None,
            Some(seconds) => Some(format!("killed: it had not stopped {seconds} s after it was asked to\n")),
            None if self.notified().is_stopping => {
                Some("killed: it had sent STOPPING=1, but did not exit within its grace period\n".to_owned())
            }
            None => None,
        }
    }

    /// Whether the run was signalled or killed on request.
    pub(super) fn was_stopped(&self) -> bool {
        self.was_stopped
    }

    /// When the grace period of a requested stop expires.
    pub(super) fn kill_due(&self) -> Option<Instant> {
        let (_, asked_at) = self.asked.filter(|_| self.is_alive())?;
        Some(asked_at + Duration::from_millis(self.plan.stop.grace_ms))
    }

    /// Also redacts this plan's secrets. The previous secrets stay redacted, because the program still has them in
    /// memory.
    pub(super) fn hide(&mut self, plan: &LaunchPlan) {
        self.redaction.add(plan);
    }

    /// Records that the run has this plan's files and secrets, and notifies the program with a signal.
    #[tracing::instrument(name = "run", skip_all, fields(id = %self.plan.run))]
    pub(super) fn refreshed(&mut self, plan: LaunchPlan, signal: i32) {
        let LaunchPlan { files, secrets, reloads, .. } = plan;
        (self.plan.files, self.plan.secrets, self.plan.reloads) = (files, secrets, reloads);
        if let (Stage::Running, Some(pidfd)) = (&self.stage, &self.pidfd)
            && let Err(error) = pidfd.signal(signal)
        {
            tracing::warn!(instance = %self.plan.instance, signal, %error, "cannot send a signal");
        }
    }

    /// Whether this run has published ports that `other` will take over.
    pub(super) fn is_succeeded_by(&self, other: &Self) -> bool {
        let publishes = |run: &Self| run.plan.ports.iter().any(|port| port.published.is_some());
        let serves = |run: &Self| matches!(run.stage, Stage::Running) && run.asked.is_none() && publishes(run);
        self.plan.instance == other.plan.instance && self.plan.run != other.plan.run && serves(self) && serves(other)
    }

    /// Moves the published ports to the next run. A program may stop listening as soon as it is signalled.
    pub(super) fn hand_over_ports(&self) {
        self.network.iter().for_each(NetworkHandle::hand_over_ports);
    }

    /// Requests a stop by signalling the first process. If the run is still starting, the signal is delivered once the
    /// program is running.
    #[tracing::instrument(name = "run", skip_all, fields(id = %self.plan.run))]
    pub(super) fn signal(&mut self, number: i32) {
        self.was_stopped = true;
        self.network.iter().for_each(NetworkHandle::stopping);
        // A program that is already stopping may have restored the default action of its stop signal.
        let is_stopping = self.notified().is_stopping;
        if let Some(told) = &mut self.told {
            told.state.stops(boot_clock());
        }
        match (&self.stage, &self.pidfd) {
            (Stage::Starting { .. }, _) => {
                self.early_signal = Some(number);
                // The `preStart` command may run for a long time. Signalling it makes the start fail.
                if let Some(Watched { group, .. }) = self.tree.group.as_ref().filter(|_| !self.plan.before.is_empty()) {
                    group.signal(number);
                }
            }
            (Stage::Running, Some(pidfd)) => {
                self.asked = Some((number, Instant::now()));
                if self.tree.init.is_some() && !self.is_reaped {
                    // Signal the init first, because it checks for the signal as soon as the program exits.
                    // SAFETY: the child has not been reaped, so its PID cannot have been reused.
                    unsafe { libc::kill(self.child.as_raw(), number) };
                }
                if !is_stopping
                    && !self.signal_step(number)
                    && let Err(error) = pidfd.signal(number)
                {
                    tracing::warn!(instance = %self.plan.instance, number, %error, "cannot send a signal");
                }
            }
            _ => {}
        }
    }

    /// Requests a stop with the plan's signal. Returns when to kill the tree: after the plan's grace period, capped at
    /// `grace_max`. Returns `None` if the tree was killed immediately.
    pub(super) fn stop(&mut self, now: Instant, grace_max: Duration) -> Option<Instant> {
        let Stop { signal, grace_ms } = self.plan.stop;
        if signal == libc::SIGKILL {
            self.kill_tree();
            return None;
        }
        self.signal(signal);
        self.grace_limit = now.checked_add(grace_max);
        Some(now + Duration::from_millis(grace_ms).min(grace_max))
    }

    /// Stops a program that has reached its time limit, unless it is stopping already. Returns when to kill the tree.
    pub(super) fn time_out(&mut self, now: Instant) -> Option<Instant> {
        if !matches!(self.stage, Stage::Running) || self.asked.is_some() {
            return None;
        }
        self.is_timed_out = true;
        self.stop(now, Duration::MAX)
    }

    pub(super) fn is_timed_out(&self) -> bool {
        self.is_timed_out
    }

    /// Starts to freeze the run's processes, or thaws them.
    pub(super) fn set_frozen(&mut self, is_frozen: bool) -> Result<(), ShellError> {
        if let Some(told) = self.told.as_mut().filter(|_| !is_frozen) {
            told.state.reset_watchdog(boot_clock());
        }
        let without = "this node has no cgroups, so it cannot freeze an instance; use `consistency: stop`";
        let Watched { group, .. } = self.tree.group.as_ref().ok_or_else(|| ShellError::permanent(without))?;
        group.set_frozen(is_frozen).map_err(|cause| temporary!("cannot write `cgroup.freeze`: {cause}"))
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.tree.group.as_ref().is_some_and(|watched| watched.group.is_frozen())
    }

    /// Kills all of the run's processes.
    #[tracing::instrument(name = "run", skip_all, fields(id = %self.plan.run))]
    pub(super) fn kill_tree(&mut self) {
        // After the program's exit, this only removes what it has left behind.
        self.was_stopped |= !self.is_reaped;
        let was_killed = std::mem::replace(&mut self.is_killed, true);
        if let Some(Watched { group, .. }) = &self.tree.group
            && let Err(error) = group.kill()
        {
            tracing::warn!(instance = %self.plan.instance, %error, "cannot kill a process tree");
        }
        if let Tree { group: None, init: None, .. } = self.tree
            && !(was_killed && self.is_reaped)
        {
            // A command in its instance's PID namespace leads a session. What leaves that ends with the instance.
            for group in Processes::read().groups(self.child.as_raw().cast_unsigned()) {
                // SAFETY: takes no pointers. A PID is not reused while its session or process group has members.
                unsafe { libc::killpg(group.cast_signed(), libc::SIGKILL) };
            }
        }
        // Also kill the child: it may not have entered its cgroup yet, and killing an init kills its whole namespace.
        if !self.is_reaped {
            // SAFETY: the child has not been reaped, so its PID cannot have been reused.
            unsafe { libc::kill(self.child.as_raw(), libc::SIGKILL) };
        }
    }
}

/// Adds `sockets` to the forwarder, creating it if needed.
fn forward(to: &mut Option<Forward>, sockets: Vec<OwnedFd>, descriptors_max: rlim_t) -> nix::Result<()> {
    let forward = match to.take() {
        Some(forward) => forward,
        None => Forward::new(descriptors_max)?,
    };
    to.insert(forward).add(sockets)
}

enum Copied {
    Bytes(usize),
    NothingYet,
    End,
}

/// The maximum number of process names in a notice.
const NAMES_MAX: usize = 5;

/// The log message about processes that outlived the first process.
fn notice(plan: &LaunchPlan, count: u32, names: &[String]) -> String {
    let what = if count == 1 { "a process".to_owned() } else { format!("{count} processes") };
    let distinct: Vec<&str> = names.iter().map(String::as_str).collect::<BTreeSet<_>>().into_iter().collect();
    let mut who = distinct[..distinct.len().min(NAMES_MAX)].join("`, `");
    if !who.is_empty() {
        who = format!(" (`{who}`{})", if distinct.len() > NAMES_MAX { " and others" } else { "" });
    }
    let hint = match plan.is_ledger_run {
        true => "a run lasts as long as its first process, which must wait for the others: in a shell, use `wait`",
        false => "an instance lasts as long as its first process: have the program stay in the foreground",
    };
    format!("the first process exited and left {what} in the background{who}, now being stopped; {hint}\n")
}

/// Decodes a wait status (wait(2)).
fn ended(status: i32) -> Ended {
    Ended {
        code: libc::WIFEXITED(status).then(|| libc::WEXITSTATUS(status)),
        signal: libc::WIFSIGNALED(status).then(|| libc::WTERMSIG(status)),
        at: clock::now(),
        ..Ended::default()
    }
}
