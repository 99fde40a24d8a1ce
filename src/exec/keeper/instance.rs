//! One run in the keeper's table: from its fork to its acknowledgement. Shell.
//!
//! ```text
//! Starting --report closed--> Running --child reaped--> Ending --tree empty, pipes drained--> Over
//!     \--report failed, child reaped--> (out of the table)
//! ```

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use nix::sys::epoll::EpollFlags;
use nix::sys::resource::rlim_t;
use nix::unistd::Pid;

use super::report::{Report, Reported};
use super::spawn::{self, Ends, Grouping, Means, SpawnError, Spawned, Tree, Watched};
use super::told::Told;
use crate::confinement::Enforced;
use crate::exec::cause::Cause;
use crate::exec::checks;
use crate::exec::forward::Forward;
use crate::exec::logs::frame::{CHUNK_LEN_MAX, Stream};
use crate::exec::logs::writer::LogWriter;
use crate::exec::namespace::SETTLES_WITHIN;
use crate::exec::pidfd::PidFd;
use crate::exec::plan::{Ended, Kept, LaunchPlan, Probe, Stop};
use crate::exec::sandbox::namespaces;
use crate::exec::systemd;
use crate::secrets::redact::{Redactor, Values};
use crate::time::Wall;
use crate::workflow::plain;

/// Most bytes read from a pipe once the tree is gone: the largest capacity that a program may give its pipe by default
/// (pipe(7), /proc/sys/fs/pipe-max-size). What a stranger to the tree, who was handed the pipe, goes on to write is not waited for.
const DRAIN_MAX: usize = 1024 * 1024;

/// How much is kept of what the command of a health check says, in bytes.
const SAID_LEN_MAX: usize = 256;

/// A descriptor of a run that the keeper waits on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Part {
    // These two are also places in `redactors`.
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

    /// The stream that comes out of it.
    fn stream(self) -> Option<Stream> {
        match self {
            Part::Stdout => Some(Stream::Stdout),
            Part::Stderr => Some(Stream::Stderr),
            Part::Report | Part::Group | Part::Forward | Part::Notify => None,
        }
    }

    /// What to wait for.
    pub(super) fn interest(self) -> EpollFlags {
        match self {
            // By edge: the file counts as changed until it is read through this very descriptor, which never happens.
            Part::Group => EpollFlags::EPOLLPRI | EpollFlags::EPOLLET,
            _ => EpollFlags::EPOLLIN,
        }
    }
}

/// How far a run has come.
#[derive(Debug)]
enum Stage {
    /// Forked; not known yet whether the program runs.
    Starting {
        /// The start has failed; what is left is to reap the child.
        failure: Option<String>,
    },
    /// The program runs.
    Running,
    /// The first process has ended; what is left of its tree is being ended.
    Ending(Ended),
    /// Over, and not acknowledged.
    Over(Ended),
}

/// What has come of a run.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum News {
    /// The program runs.
    Launched,
    /// It could not be started, and nothing is left.
    Failed(String),
    /// It is over: its tree is gone. The pipes are to be drained.
    Over(Ended),
}

/// One run.
#[derive(Debug)]
pub(super) struct Instance {
    plan: LaunchPlan,
    number: u64,
    child: Pid,
    /// Whether the child was reaped: its number may be another process's since.
    is_reaped: bool,
    /// The first process, once it has reported that it is about to become the program.
    program: Option<Pid>,
    /// None as well when it had ended before it could be looked at.
    pidfd: Option<PidFd>,
    tree: Tree,
    /// Or its terminal.
    stdout: Option<File>,
    stderr: Option<File>,
    /// The ends of its input and output that the node is to be handed.
    handed: Vec<OwnedFd>,
    report: Option<Report>,
    /// What carries its ports to the host's, where it has any.
    forward: Option<Forward>,
    /// What it says of itself, if it is asked.
    told: Option<Told>,
    /// How many descriptors this process may have.
    descriptors_max: rlim_t,
    stage: Stage,
    started_at: Wall,
    /// What of its confinement it has.
    enforced: Enforced,
    /// A signal for a program that does not run yet.
    early_signal: Option<i32>,
    /// The signal that asked it to stop, and when.
    asked: Option<(i32, Instant)>,
    /// Whether all of it was killed.
    is_killed: bool,
    /// What has outlived its first process, which nobody had asked to stop.
    leftovers: Option<Leftovers>,
    /// What its log is to say.
    notice: Option<String>,
    /// Replace secrets in standard output and standard error.
    redactors: Option<[Redactor; 2]>,
    /// The secrets that it was given last.
    values: Option<Arc<Values>>,
    /// The beginning of what the command of a health check has said.
    said: Vec<u8>,
    /// What a job has left behind.
    left_behind: Option<String>,
    /// Whether it is a step of a workflow that runs without a runner.
    is_plain_step: bool,
}

/// What is to be replaced in the output of a plan's program; none if that is nothing.
fn values(plan: &LaunchPlan) -> Option<Arc<Values>> {
    let secrets = plan.secrets.iter().filter(|_| !plan.shows_secrets);
    Values::of(secrets.filter_map(|secret| Some((secret.name.as_str(), secret.value.as_ref()?.expose()))))
}

/// How far it is with what has outlived a first process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Leftovers {
    /// It may end by itself, until then.
    Awaited(Instant),
    /// It was asked to end, and is killed then.
    Asked(Instant),
}

impl Instance {
    /// Forks a run. `number` is the one that its descriptors are waited on with, `own` are the processes of its service.
    pub(super) fn start(plan: LaunchPlan, number: u64, own: &[i32], means: &mut Means) -> Result<Self, SpawnError> {
        // Below an init, the keeper does not see the program end, and could not end its process group.
        let has_init =
            !matches!(means.grouping, Grouping::Groups { .. }) || !namespaces::asked(&plan.confinement).is_empty();
        let shortcut = if has_init { None } else { plain::shortcut(&plan) };
        let is_plain_step = shortcut.is_some();
        let Spawned { child, tree, ends, report, missing } = spawn::spawn(&plan, shortcut, own, means)?;
        let Ends { stdin, stdout, stderr } = ends;
        let (stdout, stderr, handed) = match plan.is_handed() {
            true => (None, None, stdin.into_iter().chain([stdout]).chain(stderr).map(OwnedFd::from).collect()),
            false => (Some(stdout), stderr, Vec::new()),
        };
        let values = values(&plan);
        let redactors = values.as_ref().map(|values| [(); 2].map(|()| Redactor::new(values.clone())));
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
            report: Some(report),
            forward: None,
            told: None,
            descriptors_max: means.open_files.1,
            stage: Stage::Starting { failure: None },
            started_at: wall_now(),
            enforced: Enforced { missing, ..Enforced::default() },
            early_signal: None,
            asked: None,
            is_killed: false,
            leftovers: None,
            notice: None,
            redactors,
            values,
            said: Vec::new(),
            left_behind: None,
            is_plain_step,
        })
    }

    /// Its processes, as far as a control group tells.
    pub(super) fn processes(&self) -> Vec<i32> {
        let group = self.tree.group.as_ref().map(|watched| watched.group.processes());
        group.unwrap_or_else(|| self.program.iter().map(|pid| pid.as_raw()).collect())
    }

    /// The plan that it was started by.
    pub(super) fn plan(&self) -> &LaunchPlan {
        &self.plan
    }

    /// The number that its descriptors are waited on with.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// The keeper's child that stands for it.
    pub(super) fn child(&self) -> Pid {
        self.child
    }

    /// The first process, and since when; none before the program runs.
    pub(super) fn launched(&self) -> Option<(u32, Wall)> {
        let program = self.program.filter(|_| !matches!(self.stage, Stage::Starting { .. }))?;
        Some((program.as_raw().unsigned_abs(), self.started_at))
    }

    /// What of its confinement it has.
    pub(super) fn enforced(&self) -> &Enforced {
        &self.enforced
    }

    /// How it ended, if it is over.
    pub(super) fn over(&self) -> Option<Ended> {
        match self.stage {
            Stage::Over(ended) => Some(ended),
            _ => None,
        }
    }

    /// What the node is told that finds it again; none before the program runs.
    pub(super) fn kept(&self) -> Option<Kept> {
        let (pid, started_at) = self.launched().filter(|_| self.plan.check.is_none())?;
        Some(Kept {
            plan: self.plan.clone(),
            pid,
            started_at,
            ended: self.over(),
            enforced: self.enforced.clone(),
            report: self.left_behind.clone(),
        })
    }

    /// Whether a process with this path in the cgroup2 hierarchy stands in its group.
    pub(super) fn holds(&self, path: &str) -> bool {
        self.tree.group.as_ref().is_some_and(|watched| watched.group.holds(path))
    }

    /// The first line that the command of a health check has said.
    pub(super) fn first_words(&self) -> String {
        let text = String::from_utf8_lossy(&self.said);
        text.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default().to_owned()
    }

    /// Reads what a job has left behind, before its folder is removed. Gives its end as the node is told it.
    fn conclude(&mut self, ended: Ended) -> Ended {
        self.left_behind = self.plan.is_job.then(|| checks::left_behind(&self.plan.work_dir)).flatten();
        // A report is there if the runner has started after all.
        if !self.is_plain_step || self.left_behind.is_some() {
            return ended;
        }
        let (ended, report) = plain::conclude(&self.plan, ended, self.asked.is_some(), ended.at.since(self.started_at));
        if let Some(error) = &report.error {
            self.notice.get_or_insert_default().push_str(&format!("error: {error}\n"));
        }
        self.left_behind = serde_json::to_string(&report).ok();
        ended
    }

    /// Signals the process group of a plain step, as its runner would. False if it is none, or has none.
    fn signal_step(&self, number: i32) -> bool {
        // SAFETY: takes no pointer. The number of a process is not given away while its group has a member.
        self.program.is_some_and(|leader| self.is_plain_step && unsafe { libc::killpg(leader.as_raw(), number) } == 0)
    }

    /// What it has left behind.
    pub(super) fn left_behind(&self) -> Option<&String> {
        self.left_behind.as_ref()
    }

    /// Whether something of it may still run.
    pub(super) fn is_alive(&self) -> bool {
        self.over().is_none()
    }

    /// The descriptor of a part, while there is one.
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

    /// Closes a part, which must not be waited on any more.
    pub(super) fn close(&mut self, part: Part) {
        match part {
            Part::Stdout => self.stdout = None,
            Part::Stderr => self.stderr = None,
            Part::Report => self.report = None,
            Part::Group => {}
            Part::Forward => self.forward = None,
            Part::Notify => {
                if self.told.take().is_some() {
                    // It may have removed that itself.
                    let _ = fs::remove_file(systemd::notify_path(&self.plan.work_dir, &self.plan.run));
                }
            }
        }
    }

    /// What the node is to be handed of its input and output, once.
    pub(super) fn take_handed(&mut self) -> Vec<OwnedFd> {
        std::mem::take(&mut self.handed)
    }

    /// The other end of its terminal, if it has one.
    pub(super) fn terminal(&self) -> Option<&File> {
        self.stdout.as_ref().filter(|_| self.plan.terminal.is_some())
    }

    /// Whether the program does not run yet.
    pub(super) fn is_starting(&self) -> bool {
        matches!(self.stage, Stage::Starting { .. })
    }

    /// Whether text that might be the beginning of a secret waits for more, and somebody may look at it meanwhile.
    pub(super) fn holds_echo(&self) -> bool {
        self.plan.terminal.is_some() && self.redactors.as_ref().is_some_and(|[stdout, _]| stdout.holds())
    }

    /// Writes that into the log.
    pub(super) fn show_echo(&mut self, log: &mut LogWriter) {
        if let Some([stdout, _]) = &mut self.redactors {
            log.append(self.plan.known_run(), Stream::Stdout, &stdout.finish());
        }
    }

    /// Moves one read's worth of output into the log; whether more may come.
    pub(super) fn copy_output(&mut self, part: Part, log: &mut LogWriter) -> bool {
        let mut buffer = [0; CHUNK_LEN_MAX];
        matches!(self.copy_once(part, log, &mut buffer), Copied::Bytes(_) | Copied::NothingYet)
    }

    /// Moves what is left in the pipes into the log, and closes it for this run.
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
            if let (Some(redactors), Some(stream)) = (&mut self.redactors, part.stream()) {
                let rest = redactors[part as usize].finish();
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
                let hidden = self.redactors.as_mut().map(|redactors| redactors[part as usize].push(&buffer[..len]));
                let text = hidden.as_deref().unwrap_or(&buffer[..len]);
                match self.plan.probe().filter(|probe| !probe.is_logged) {
                    Some(_) => self.said.extend(text.iter().take(SAID_LEN_MAX - self.said.len())),
                    None => log.append(self.plan.known_run(), stream, text),
                }
                Copied::Bytes(len)
            }
            Err(e) if matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Copied::NothingYet,
            // A pipe does not fail to be read; if it did, there would be nothing more to get out of it.
            Err(_) => Copied::End,
        }
    }

    /// Reads what the child has reported so far.
    pub(super) fn read_report(&mut self) -> Option<News> {
        loop {
            let Stage::Starting { failure } = &mut self.stage else { return None };
            match self.report.as_ref().map_or(Reported::Closed, Report::next) {
                Reported::Ready(pid) => {
                    self.program = Some(pid);
                    self.pidfd = PidFd::open(pid).ok();
                }
                Reported::Enforced(enforced) => {
                    self.enforced.landlock_abi = enforced.landlock_abi;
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
                Reported::Notify(socket) => self.told = socket.map(Told::on),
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
        self.started_at = wall_now();
        if let Some(signal) = self.early_signal.take() {
            self.signal(signal);
        }
        Some(News::Launched)
    }

    /// Whether the report has been read to its end.
    pub(super) fn report_is_over(&self) -> bool {
        !matches!(self.stage, Stage::Starting { failure: None })
    }

    /// Its child has ended with this wait status, and was reaped. What is left of its tree is asked to end as well: if
    /// the instance was asked to stop, it has the rest of the grace, since a start script without `exec` ends before
    /// its server; if not, it has one of its own.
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
            // An init has asked the rest of its namespace itself, and is the last of it.
            (Some((signal, _)), Tree { group: Some(watched), init: None }) if !self.is_killed => {
                // The process group of a step was asked already. Many programs take a second signal as an order to abort.
                watched.group.signal_except(signal, self.program.filter(|_| self.is_plain_step));
            }
            (None, Tree { group: Some(_), init: None }) if has_run && !self.is_killed => {
                self.leftovers = Some(Leftovers::Awaited(Instant::now() + SETTLES_WITHIN));
            }
            _ => self.kill_tree(),
        }
        if !matches!(self.stage, Stage::Starting { .. }) {
            self.stage = Stage::Ending(Ended { left_behind, ..ended(status) });
        }
        if left_behind > 0 {
            self.notice = Some(notice(&self.plan, left_behind, &[]));
        }
    }

    /// Ends what has outlived the first process, and has not ended by itself, in the way of its plan.
    fn end_leftovers(&mut self, now: Instant) {
        let (Some(leftovers), Some(Watched { group, .. })) = (self.leftovers, &self.tree.group) else { return };
        match leftovers {
            Leftovers::Awaited(until) if until <= now => {
                let names = group.names();
                if names.is_empty() {
                    // What is left has gone out of its group, and is found by the others.
                    return self.kill_tree();
                }
                let Stop { signal, grace_ms } = self.plan.stop;
                group.signal(signal);
                let left_behind = u32::try_from(names.len()).unwrap_or(u32::MAX);
                if let Stage::Ending(ended) = &mut self.stage {
                    ended.left_behind = left_behind;
                }
                self.notice = Some(notice(&self.plan, left_behind, &names));
                // Where that is SIGKILL, forks could have outrun it.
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

    /// What its log is to say, once.
    pub(super) fn take_notice(&mut self) -> Option<String> {
        self.notice.take()
    }

    /// Whether its tree has gone by now; then it is over, or has failed.
    pub(super) fn finish(&mut self) -> Option<News> {
        match self.tree.group.as_ref().map(|watched| watched.group.is_populated()) {
            Some(Ok(true)) => {
                self.end_leftovers(Instant::now());
                if let Some(Watched { group, .. }) = self.tree.group.as_ref().filter(|_| self.is_killed) {
                    group.kill_strays();
                }
                return None;
            }
            Some(Err(error)) => {
                tracing::warn!(instance = %self.plan.instance, %error, "cannot see whether a tree has gone");
            }
            Some(Ok(false)) | None => {}
        }
        if let Some(Watched { group, .. }) = &self.tree.group {
            // The groups count them, and are about to go.
            if let Stage::Ending(ended) = &mut self.stage {
                let killed = group.killed_for_memory();
                (ended.oom_kills, ended.out_of_memory) = (killed.count, killed.whose);
                if let Some(above) = killed.above {
                    self.notice.get_or_insert_default().push_str(&format!(
                        "the kernel killed processes of this instance, since the control group `{}` had reached its limit of memory\n",
                        above.display()
                    ));
                }
            }
            if let Err(error) = group.remove() {
                tracing::warn!(instance = %self.plan.instance, %error, "left a control group behind");
            }
        }
        if let Some(record) = self.tree.init.as_ref().and_then(|init| init.record.as_ref()) {
            record.remove();
        }
        match &mut self.stage {
            Stage::Starting { failure } => Some(News::Failed(failure.take().unwrap_or_default())),
            Stage::Ending(ended) => {
                let ended = *ended;
                let ended = self.conclude(ended);
                self.stage = Stage::Over(ended);
                Some(News::Over(ended))
            }
            Stage::Running | Stage::Over(_) => None,
        }
    }

    /// Carries what waits on its ports.
    pub(super) fn serve_ports(&mut self) {
        if let Some(forward) = &mut self.forward {
            forward.serve();
        }
    }

    /// Takes in what it says of itself.
    pub(super) fn hear(&mut self) {
        if let Some(told) = &mut self.told {
            told.hear();
        }
    }

    /// What speaks against its being well, by its own words.
    pub(super) fn wrong(&self, probe: &Probe) -> Option<String> {
        match &self.told {
            Some(told) => told.wrong(probe),
            None => Some("it was not asked to say how it is".to_owned()),
        }
    }

    /// Its connections to the host, once it has ended: what it sent before is still to be delivered.
    pub(super) fn take_forward(&mut self) -> Option<Forward> {
        self.forward.take()
    }

    /// Whether its child was reaped and its tree is awaited.
    pub(super) fn is_ending(&self) -> bool {
        self.is_reaped && self.is_alive()
    }

    /// How long ago it was asked to stop.
    pub(super) fn asked_for(&self) -> Option<Duration> {
        self.asked.map(|(_, at)| at.elapsed())
    }

    /// When the tree is to be killed of an instance that was asked to stop, if nobody says so before.
    pub(super) fn kill_due(&self) -> Option<Instant> {
        let (_, asked_at) = self.asked.filter(|_| self.is_alive())?;
        Some(asked_at + Duration::from_millis(self.plan.stop.grace_ms))
    }

    /// Replaces the secrets of this plan in the output as well, and those of the last one, which it still has in its memory.
    pub(super) fn hide(&mut self, plan: &LaunchPlan) {
        let Some(new) = values(plan) else { return };
        let both = self.values.as_ref().map_or_else(|| new.clone(), |last| new.and(last));
        match &mut self.redactors {
            Some(redactors) => redactors.iter_mut().for_each(|redactor| redactor.look_for(both.clone())),
            None => self.redactors = Some([(); 2].map(|()| Redactor::new(both.clone()))),
        }
        self.values = Some(new);
    }

    /// It has the files and secrets of this plan now, and is told so by a signal.
    pub(super) fn refreshed(&mut self, plan: LaunchPlan, signal: i32) {
        let LaunchPlan { files, secrets, reloads, .. } = plan;
        (self.plan.files, self.plan.secrets, self.plan.reloads) = (files, secrets, reloads);
        if let (Stage::Running, Some(pidfd)) = (&self.stage, &self.pidfd)
            && let Err(error) = pidfd.signal(signal)
        {
            tracing::warn!(instance = %self.plan.instance, signal, %error, "cannot send a signal");
        }
    }

    /// Asks it to stop by a signal to the first process; one that is still starting gets it when the program runs.
    pub(super) fn signal(&mut self, number: i32) {
        match (&self.stage, &self.pidfd) {
            (Stage::Starting { .. }, _) => {
                self.early_signal = Some(number);
                // The command before it may take its time, and the start fails with it.
                if let Some(Watched { group, .. }) = self.tree.group.as_ref().filter(|_| !self.plan.before.is_empty()) {
                    group.signal(number);
                }
            }
            (Stage::Running, Some(pidfd)) => {
                self.asked = Some((number, Instant::now()));
                if self.tree.init.is_some() && !self.is_reaped {
                    // First, since the init looks for it as soon as the program has ended.
                    // SAFETY: the child was not reaped, so the number is still its own.
                    unsafe { libc::kill(self.child.as_raw(), number) };
                }
                if !self.signal_step(number)
                    && let Err(error) = pidfd.signal(number)
                {
                    tracing::warn!(instance = %self.plan.instance, number, %error, "cannot send a signal");
                }
            }
            _ => {}
        }
    }

    /// Asks it to stop in the way of its plan. Gives when its tree is to be killed: after the plan's grace, or `grace_max` if that is
    /// shorter; none when it was killed at once.
    pub(super) fn stop(&mut self, now: Instant, grace_max: Duration) -> Option<Instant> {
        let Stop { signal, grace_ms } = self.plan.stop;
        if signal == libc::SIGKILL {
            self.kill_tree();
            return None;
        }
        self.signal(signal);
        Some(now + Duration::from_millis(grace_ms).min(grace_max))
    }

    /// Kills every process of it.
    pub(super) fn kill_tree(&mut self) {
        self.is_killed = true;
        if let Some(Watched { group, .. }) = &self.tree.group
            && let Err(error) = group.kill()
        {
            tracing::warn!(instance = %self.plan.instance, %error, "cannot kill a tree");
        }
        // The child too: it may not have entered its group yet, and the death of an init is the death of its namespace.
        if !self.is_reaped {
            // SAFETY: the child was not reaped, so the number is still its own.
            unsafe { libc::kill(self.child.as_raw(), libc::SIGKILL) };
        }
    }
}

/// Has `sockets` carried too.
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

/// Most names of processes in a notice.
const NAMES_MAX: usize = 5;

/// What the log says of processes that were left behind.
fn notice(plan: &LaunchPlan, count: u32, names: &[String]) -> String {
    let what = if count == 1 { "a process".to_owned() } else { format!("{count} processes") };
    let distinct: Vec<&str> = names.iter().map(String::as_str).collect::<BTreeSet<_>>().into_iter().collect();
    let mut who = distinct[..distinct.len().min(NAMES_MAX)].join("`, `");
    if !who.is_empty() {
        who = format!(" (`{who}`{})", if distinct.len() > NAMES_MAX { " and others" } else { "" });
    }
    let hint = match plan.is_job {
        true => "a run lasts as long as its first process, which has to wait for the others: in a shell, `wait` does",
        false => "an instance lasts as long as its first process: have the program stay in the foreground",
    };
    format!("the first process has ended and left {what} in the background{who}, asked to end now; {hint}\n")
}

/// From a wait status (wait(2)).
fn ended(status: i32) -> Ended {
    Ended {
        code: libc::WIFEXITED(status).then(|| libc::WEXITSTATUS(status)),
        signal: libc::WIFSIGNALED(status).then(|| libc::WTERMSIG(status)),
        at: wall_now(),
        ..Ended::default()
    }
}

fn wall_now() -> Wall {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Wall(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
