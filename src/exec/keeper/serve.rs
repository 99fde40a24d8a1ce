//! The keeper's single-threaded event loop. Shell.

mod freeze;
mod prepared;
mod proxy;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::signalfd::SignalFd;
use nix::unistd::Pid;

use narun_core::ids::{InstanceId, RunId};
use narun_core::plan::{Kept, Notified};
use narun_core::time::Mono;

use self::proxy::PROXY_GRACE;
use super::escape::Escapees;
use super::foreign::ForeignRuns;
use super::instance::{Instance, Part};
use super::message::{self, Event, Request};
use super::node::Node;
use super::spawn::{Grouping, SpawnContext, next_ended};
use super::{KeeperError, Options, SHUTDOWN_GRACE_MAX, peer, socket};
use crate::forward::Forward;
use crate::logs::frame::Stream;
use crate::logs::writer::LogWriter;
use crate::network::Networks;

/// The maximum number of runs in the table. Each needs five file descriptors, and the hard limit is usually at least
/// 20,000.
pub(super) const INSTANCES_MAX: usize = 4096;

/// The maximum number of events per `epoll_wait`.
const EVENTS_MAX: usize = 256;

/// The number of node requests served before yielding to the instances' output. Launches of prepared runs take only
/// microseconds and do not count.
const REQUESTS_MAX: usize = 64;

/// The number of children reaped per round while prepared runs wait for their launch. Finishing a run takes about a
/// millisecond, so the first runs of a crowded slot would otherwise delay the last ones by hundreds of milliseconds.
const REAPS_MAX: usize = 4;

/// The number of instances per `Holding` message: small enough that most messages fit in one packet.
const HOLDING_PART: usize = 8;

/// How long an exiting keeper waits for a killed process tree. Only a process that is stuck in the kernel takes more
/// than milliseconds.
const KILL_WAIT_MAX: Duration = Duration::from_secs(10);

/// The polling interval for process trees that are exiting. The kernel signals when a cgroup becomes empty, but some
/// kernels do so too early.
const TREE_RECHECK: Duration = Duration::from_millis(100);

/// The retry interval for a log that has lost output. A full disk may have been cleaned up in the meantime.
const RETELL_EVERY: Duration = Duration::from_secs(2);

/// The grace period of a command whose instance has ended, and of a handed-over one whose node is gone.
const HANDED_GRACE: Duration = Duration::from_secs(2);

/// How long terminal output that looks like the start of a secret is held back, waiting for the rest.
pub(super) const ECHO_HELD: Duration = Duration::from_millis(20);

/// How long changes to the requests of programs are collected. A program may send notifications in a tight loop, and
/// each event costs the node a turn.
const NOTIFIED_AFTER: Duration = Duration::from_millis(50);

/// The resources that a keeper starts with.
pub(super) struct Setup {
    pub(super) listener: OwnedFd,
    pub(super) signals: SignalFd,
    pub(super) context: SpawnContext,
    pub(super) networks: Networks,
    pub(super) options: Options,
}

pub(super) struct Keeper {
    setup: Setup,
    epoll: Epoll,
    node: Option<Node>,
    instances: BTreeMap<RunId, Instance>,
    prepared: prepared::Prepared,
    /// The runs whose child has not been reaped, by the child's PID.
    children: BTreeMap<Pid, RunId>,
    /// Whether a child may have exited without being reaped.
    may_have_zombies: bool,
    /// The runs whose child was reaped but whose process tree has not exited.
    ending: BTreeSet<RunId>,
    /// Deadlines at which runs are killed if still running.
    kills: BTreeSet<(Instant, RunId)>,
    /// The expiry times of leases.
    leases: BTreeMap<RunId, Mono>,
    /// When the runs that have a time limit reach it. The node enforces the limit too, because keepers before 0.14.0 do
    /// not.
    timeouts: BTreeMap<RunId, Instant>,
    freezes: BTreeMap<InstanceId, freeze::Freeze>,
    /// The runs by their epoll numbers, which are never reused.
    numbers: BTreeMap<u64, RunId>,
    next_number: u64,
    escapees: Escapees,
    /// Connections of finished instances that still have data to deliver, by epoll number.
    lingering: BTreeMap<u64, Forward>,
    /// Open logs by directory, with the number of runs that write to each.
    logs: BTreeMap<PathBuf, (LogWriter, usize)>,
    foreign: ForeignRuns,
    /// When to release terminal output that was held back as a possible secret.
    echoes: BTreeMap<RunId, Instant>,
    /// The runs whose sd_notify(3) requests the node does not know yet.
    notified: BTreeSet<RunId>,
    /// When to report those requests.
    notified_at: Option<Instant>,
    /// When to retry logs that have lost output and could not record the loss.
    retell_at: Option<Instant>,
    /// When the node disconnected.
    alone_since: Option<Instant>,
    /// During shutdown, the deadline for all instances to exit.
    ending_by: Option<Instant>,
    /// During shutdown, the grace period of the proxy, until the proxy is asked to stop.
    proxy_grace: Option<Duration>,
    /// When the proxy was recently restarted.
    proxy_restarts: Vec<Instant>,
}

/// What became ready.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Token {
    Signals,
    Listener,
    Node,
    Instance(u64, Part),
}

impl Token {
    /// The epoll data value, with the kind or part in the low four bits.
    fn number(self) -> u64 {
        match self {
            Token::Signals => 0,
            Token::Listener => 1,
            Token::Node => 2,
            Token::Instance(number, part) => number << 4 | (3 + part as u64),
        }
    }

    fn from_number(number: u64) -> Option<Self> {
        Some(match number & 15 {
            0 => Token::Signals,
            1 => Token::Listener,
            2 => Token::Node,
            kind => Token::Instance(number >> 4, *Part::ALL.get(usize::try_from(kind - 3).ok()?)?),
        })
    }
}

impl Keeper {
    pub(super) fn new(setup: Setup) -> Result<Self, KeeperError> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).map_err(KeeperError::Wait)?;
        let wait_on = |fd: &dyn AsFd, token: Token| {
            epoll.add(fd.as_fd(), EpollEvent::new(EpollFlags::EPOLLIN, token.number())).map_err(KeeperError::Wait)
        };
        wait_on(&setup.signals, Token::Signals)?;
        wait_on(&setup.listener, Token::Listener)?;
        Ok(Self {
            setup,
            epoll,
            node: None,
            instances: BTreeMap::new(),
            prepared: prepared::Prepared::default(),
            children: BTreeMap::new(),
            may_have_zombies: false,
            ending: BTreeSet::new(),
            kills: BTreeSet::new(),
            leases: BTreeMap::new(),
            timeouts: BTreeMap::new(),
            freezes: BTreeMap::new(),
            numbers: BTreeMap::new(),
            next_number: 0,
            escapees: Escapees::default(),
            lingering: BTreeMap::new(),
            logs: BTreeMap::new(),
            foreign: ForeignRuns::default(),
            echoes: BTreeMap::new(),
            notified: BTreeSet::new(),
            notified_at: None,
            retell_at: None,
            alone_since: Some(Instant::now()),
            ending_by: None,
            proxy_grace: None,
            proxy_restarts: Vec::new(),
        })
    }

    /// How the processes of instances are tracked.
    pub(super) fn grouping(&self) -> &Grouping {
        &self.setup.context.grouping
    }

    /// Runs until a shutdown is requested and all instances have exited.
    pub(super) fn serve(&mut self) -> Result<(), KeeperError> {
        let mut events = [EpollEvent::empty(); EVENTS_MAX];
        loop {
            let timeout = self.next_deadline().map_or(EpollTimeout::NONE, timeout_until);
            let ready = match self.epoll.wait(&mut events, timeout) {
                Ok(ready) => ready,
                Err(Errno::EINTR) => 0,
                Err(e) => return Err(KeeperError::Wait(e)),
            };
            for event in &events[..ready] {
                match Token::from_number(event.data()) {
                    Some(Token::Signals) => self.read_signals(),
                    Some(Token::Listener) => self.accept(),
                    Some(Token::Node) => self.serve_node(),
                    Some(Token::Instance(number, part)) => self.serve_instance(number, part),
                    None => {}
                }
            }
            self.reap();
            self.act_on_time(Instant::now());
            self.advance_prepared();
            let helpers = self.setup.context.spawner.pids().chain(self.setup.networks.worker());
            self.escapees.end(self.instances.values().chain(self.prepared.instances()), helpers);
            self.flush_node();
            if let Some(outcome) = self.ended() {
                self.setup.networks.close();
                self.setup.context.spawner.close();
                return outcome;
            }
        }
    }

    /// The keeper's result, once a shutdown is complete or has timed out.
    fn ended(&self) -> Option<Result<(), KeeperError>> {
        let by = self.ending_by?;
        let alive = || self.instances.values().chain(self.prepared.instances()).filter(|instance| instance.is_alive());
        if alive().next().is_none() && self.escapees.are_gone() {
            return Some(Ok(()));
        }
        let names = || alive().map(|instance| instance.plan().instance.to_string()).collect();
        (Instant::now() >= by).then(|| Err(KeeperError::Stuck(names())))
    }

    // Time.

    fn next_deadline(&self) -> Option<Instant> {
        let reap = self.may_have_zombies.then(|| self.prepared.busy_until().unwrap_or_else(Instant::now));
        let orphaned = self.alone_since.map(|since| since + self.setup.options.orphan_grace);
        let kill = self.kills.first().map(|(at, _)| at).into_iter().chain(self.timeouts.values()).min().copied();
        let recheck = (!self.ending.is_empty()).then(|| Instant::now() + TREE_RECHECK);
        let lease = self.leases.values().min().map(|until| Instant::now() + until.since(boot_clock()));
        let echo = self.echoes.values().min().copied();
        let (freeze, prepared) = (self.next_freeze_deadline(), self.prepared.next_deadline());
        [kill, orphaned, self.ending_by, recheck, lease, echo, freeze, prepared, self.notified_at, self.retell_at]
            .into_iter()
            .flatten()
            .chain(reap)
            .chain(self.setup.networks.next_deadline())
            .min()
    }

    fn act_on_time(&mut self, now: Instant) {
        self.setup.networks.check(now);
        if self.alone_since.is_some_and(|since| now >= since + self.setup.options.orphan_grace) {
            self.alone_since = None;
            self.stop_replaceable(now);
        }
        for (run, _) in self.timeouts.extract_if(.., |_, at| *at <= now) {
            self.kills.extend(self.instances.get_mut(&run).and_then(|one| one.time_out(now)).map(|at| (at, run)));
        }
        while let Some((at, run)) = self.kills.first().copied().filter(|(at, _)| now >= *at) {
            self.kills.remove(&(at, run));
            // A finished run has no processes to kill.
            let Some(instance) = self.instances.get_mut(&run).filter(|instance| instance.is_alive()) else { continue };
            match instance.extended_grace(now) {
                Some(until) => {
                    self.kills.insert((until, run));
                    self.ending_by = self.ending_by.map(|by| by.max(until + KILL_WAIT_MAX));
                }
                None if instance.is_timed_out() => self.kill(run),
                None => instance.kill_tree(),
            }
        }
        self.end_leases();
        self.watch_freezes(now);
        self.report_notifications(now);
        self.show_echoes(now);
        for run in self.ending.clone() {
            self.finish(run);
        }
        self.stop_proxy(now);
        self.tell_losses(now);
    }

    /// Kills a run, and notes in its log if it was stopping.
    fn kill(&mut self, run: RunId) {
        let Some(instance) = self.instances.get_mut(&run).filter(|instance| instance.is_alive()) else { return };
        if let (Some(text), Some((log, _))) = (instance.kill_notice(), self.logs.get_mut(&instance.plan().log_dir)) {
            log.append(instance.plan().known_run(), Stream::Narun, text.as_bytes());
        }
        instance.kill_tree();
    }

    /// Kills runs whose lease has expired, because another node may start them.
    fn end_leases(&mut self) {
        if self.leases.is_empty() {
            return;
        }
        let now = boot_clock();
        for (run, _) in self.leases.extract_if(.., |_, until| *until <= now) {
            if let Some(instance) = self.instances.get_mut(&run).filter(|instance| instance.is_alive()) {
                tracing::warn!(instance = %instance.plan().instance, "killed: lease expired");
                instance.kill_tree();
            }
        }
    }

    /// Stops replaceable instances. The node has been away long enough for other nodes to take them over.
    fn stop_replaceable(&mut self, now: Instant) {
        for (run, instance) in &mut self.instances {
            if instance.plan().replaceable && instance.is_alive() {
                tracing::warn!(instance = %instance.plan().instance, "stopped: the node is gone and other nodes are taking over");
                self.kills.extend(instance.stop(now, Duration::MAX).map(|at| (at, *run)));
            }
        }
    }

    /// Stops all instances according to their plans, within `grace_max`. The keeper exits after they have.
    fn shut_down(&mut self, grace_max: Duration) {
        let now = Instant::now();
        tracing::info!(instances = self.instances.len(), ?grace_max, "shutting down");
        self.break_freezes("the node is shutting down");
        self.discard_all();
        for (run, instance) in self.instances.iter_mut().filter(|(_, one)| one.is_alive() && !one.plan().is_proxy()) {
            self.kills.extend(instance.stop(now, grace_max).map(|at| (at, *run)));
        }
        let last = self.kills.last().map_or(now, |(at, _)| *at);
        self.ending_by.get_or_insert(last + PROXY_GRACE + KILL_WAIT_MAX);
        self.proxy_grace = Some(grace_max.min(PROXY_GRACE));
    }

    // Signals.

    fn read_signals(&mut self) {
        // Signals coalesce, so look for exited children regardless of what was read.
        self.may_have_zombies = true;
        while let Ok(Some(signal)) = self.setup.signals.read_signal() {
            let number = i32::try_from(signal.ssi_signo).unwrap_or_default();
            if number == libc::SIGTERM || number == libc::SIGINT {
                self.shut_down(SHUTDOWN_GRACE_MAX);
            }
        }
    }

    fn reap(&mut self) {
        if !self.may_have_zombies || self.prepared.busy_until().is_some() {
            return;
        }
        for _ in 0..if self.prepared.has_parked() { REAPS_MAX } else { usize::MAX } {
            let Some((child, status)) = next_ended() else {
                self.may_have_zombies = false;
                return;
            };
            if self.setup.networks.reaped(child) {
                tracing::error!(status, "the network worker has exited");
                self.instances.values_mut().for_each(Instance::lose_network);
            }
            self.setup.context.spawner.reaped(child);
            let run = self.children.remove(&child);
            // Any other child is an orphan from some instance's tree.
            self.escapees.reaped(child);
            if let Some(run) = run {
                self.read_report(run);
                if let Some(instance) = self.instances.get_mut(&run) {
                    instance.reaped(status);
                    self.ending.insert(run);
                }
                self.finish(run);
            } else {
                self.reaped_prepared(child, status);
            }
        }
    }

    // The node.

    fn accept(&mut self) {
        loop {
            let socket = match socket::accept(&self.setup.listener) {
                Ok(Some(socket)) => socket,
                Ok(None) => return,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    return;
                }
            };
            if let Err(error) = peer::check(&socket, &self.setup.context.data_dir) {
                tracing::warn!(%error, "refused a connection");
                continue;
            }
            // A node may reconnect before the keeper notices that its old connection broke.
            self.drop_node("replaced by another connection");
            let interest = EpollEvent::new(EpollFlags::EPOLLIN, Token::Node.number());
            match self.epoll.add(&socket, interest) {
                Ok(()) => self.node = Some(Node::new(socket)),
                Err(error) => tracing::warn!(%error, "cannot poll a connection"),
            }
        }
    }

    fn drop_node(&mut self, why: &str) {
        if let Some(node) = self.node.take() {
            tracing::info!(why, "the node disconnected");
            let _ = self.epoll.delete(&node);
            self.break_freezes("the node disconnected");
            self.freezes.clear();
            self.discard_all();
            if node.is_greeted() {
                let fed = self.instances.values().filter(|one| one.input.is_in_use());
                for instance in fed.map(|one| one.plan().instance.clone()).collect::<Vec<_>>() {
                    self.end_input(&instance, false);
                }
                self.alone_since = Some(Instant::now());
                // Complete any stops that the node has started.
                let due = |(run, instance): (&RunId, &Instance)| Some((instance.kill_due()?, *run));
                self.kills.extend(self.instances.iter().filter_map(due));
                // No client is left to provide input to these commands or read their output.
                let now = Instant::now();
                let handed = self.instances.iter_mut().filter(|(_, one)| one.plan().is_handed() && one.is_alive());
                self.kills.extend(handed.filter_map(|(run, one)| Some((one.stop(now, HANDED_GRACE)?, *run))));
            }
        }
    }

    fn serve_node(&mut self) {
        let mut served = 0;
        while served < REQUESTS_MAX {
            let Some(node) = &self.node else { return };
            match node.receive() {
                Ok(Some((request, given))) => {
                    let is_release =
                        matches!(&request, Request::Launch { plan } if self.prepared.is_parked(&plan.instance));
                    served += usize::from(!is_release);
                    self.obey(request, given);
                }
                Ok(None) => return,
                Err(error) => return self.drop_node(&error.to_string()),
            }
        }
    }

    fn tell(&mut self, event: Event) {
        self.tell_with(event, Vec::new());
    }

    /// Queues an event along with file descriptors.
    fn tell_with(&mut self, event: Event, given: Vec<OwnedFd>) {
        if let Some(node) = self.node.as_mut().filter(|node| node.is_greeted()) {
            node.tell(event, given);
        }
    }

    fn flush_node(&mut self) {
        let Some(node) = &mut self.node else { return };
        let left = match node.flush() {
            Ok(left) => left,
            Err(error) => return self.drop_node(&error.to_string()),
        };
        if std::mem::replace(&mut node.awaits_room, left) == left {
            return;
        }
        let write = if left { EpollFlags::EPOLLOUT } else { EpollFlags::empty() };
        let mut interest = EpollEvent::new(EpollFlags::EPOLLIN | write, Token::Node.number());
        if let Err(error) = self.epoll.modify(&*node, &mut interest) {
            self.drop_node(&error.to_string());
        }
    }

    /// Moves the published ports of a run that is about to stop, if it has a successor.
    fn hand_over_ports(&self, run: RunId) {
        if let Some(old) = self.instances.get(&run)
            && self.instances.values().any(|other| old.is_succeeded_by(other))
        {
            old.hand_over_ports();
        }
    }

    fn obey(&mut self, request: Request, given: Vec<OwnedFd>) {
        match request {
            Request::Hello { oldest, newest } => self.greet(oldest, newest),
            _ if !self.node.as_ref().is_some_and(Node::is_greeted) => self.drop_node("request before handshake"),
            Request::Launch { plan } | Request::Check { plan } => self.launch(*plan),
            Request::Prepare { plan, until } => self.prepare(*plan, until),
            Request::Discard { instance } => self.discard(&instance),
            Request::Signal { run, signal, why } => {
                self.prepared.take_fallback(&run);
                if let Some(plan) = self.instances.get(&run).map(Instance::plan).filter(|plan| plan.check.is_none()) {
                    self.break_freeze(&plan.instance.clone(), "the instance was stopped during the freeze");
                }
                self.hand_over_ports(run);
                // The node notices a timeout too, and many programs abort on a second signal.
                if let Some(instance) = self.instances.get_mut(&run).filter(|instance| !instance.is_timed_out()) {
                    let log = self.logs.get_mut(&instance.plan().log_dir);
                    if let (Some(why), Some((log, _))) = (why, log) {
                        let text = format!("asked to stop: {why}\n");
                        log.append(instance.plan().known_run(), Stream::Narun, text.as_bytes());
                    }
                    instance.signal(signal);
                }
            }
            Request::Kill { run } => {
                self.prepared.take_fallback(&run);
                self.hand_over_ports(run);
                self.kill(run);
            }
            Request::Acknowledge { run } => self.acknowledge(run),
            Request::Extend { run, until } => {
                if let Some(lease) = self.leases.get_mut(&run) {
                    *lease = until;
                }
            }
            Request::KeepSockets { services } => self.setup.context.sockets.keep(&services),
            Request::Terminal { instance } => {
                let terminal = self.with_terminal(&instance).and_then(|one| one.terminal()?.try_clone().ok());
                let terminal = terminal.or_else(|| self.with_input(&instance)?.input.take());
                self.tell_with(Event::Terminal { instance }, terminal.map(OwnedFd::from).into_iter().collect());
            }
            Request::Resize { instance, size } => self.resize(&instance, size),
            Request::EndInput { instance, is_whole } => self.end_input(&instance, is_whole),
            Request::ForeignRuns { runs } => {
                for instance in self.foreign.replace(runs) {
                    self.take_over_log(&instance);
                }
            }
            Request::ForeignRunEnded { run } => {
                if let Some(instance) = self.foreign.remove(&run) {
                    self.take_over_log(&instance);
                }
            }
            Request::AdoptSockets { service, sockets } => self.setup.context.sockets.adopt(service, sockets, given),
            Request::Names { run, names } => {
                if let Some(instance) = self.instances.get_mut(&run) {
                    instance.set_names(names);
                }
            }
            Request::Freeze { name, instance, limit_ms } => {
                self.freeze(name, instance, Duration::from_millis(limit_ms));
            }
            Request::Thaw { name, instance } => self.thaw(name, &instance),
            Request::List => self.list(),
            Request::Shutdown { grace_ms } => self.shut_down(Duration::from_millis(grace_ms)),
        }
    }

    fn greet(&mut self, oldest: u32, newest: u32) {
        let Some(node) = &mut self.node else { return };
        let own = self.setup.options.speak_at_most;
        let Some(version) = message::agree(oldest, newest, own) else {
            let reason = format!(
                "this keeper supports protocol versions {} to {own}, but the node supports {oldest} to {newest}",
                message::VERSION_OLDEST,
            );
            node.tell(Event::Refused { reason }, Vec::new());
            return;
        };
        node.version = Some(version);
        node.tell(Event::Welcome { version, release: Some(narun_core::version::own().to_owned()) }, Vec::new());
        self.alone_since = None;
        self.list();
    }

    fn list(&mut self) {
        let mut runs: Vec<Kept> = self.instances.values().filter_map(Instance::kept).collect();
        loop {
            let rest = runs.split_off(runs.len().min(HOLDING_PART));
            let last = rest.is_empty();
            let (starting, kept) = runs.into_iter().partition(|run| run.is_starting);
            self.tell(Event::Holding { kept, last, starting });
            if last {
                break;
            }
            runs = rest;
        }
        let has_requests = |instance: &Instance| instance.notified() != Notified::default();
        self.notified.extend(self.instances.iter().filter(|(_, one)| has_requests(one)).map(|(run, _)| *run));
        self.notified_at = Some(Instant::now());
    }
}

/// This host's boot clock, as the node reads it.
pub(super) fn boot_clock() -> Mono {
    let time = nix::time::ClockId::CLOCK_BOOTTIME
        .now()
        .unwrap_or_else(|errno| unreachable!("Linux always has CLOCK_BOOTTIME: {errno}"));
    Mono(u64::try_from(std::time::Duration::from(time).as_millis()).unwrap_or(u64::MAX))
}

/// The epoll timeout, rounded up so that the loop does not wake early and spin.
fn timeout_until(deadline: Instant) -> EpollTimeout {
    let left = deadline.saturating_duration_since(Instant::now());
    let millis = left.as_micros().div_ceil(1000).min(60_000);
    EpollTimeout::try_from(u32::try_from(millis).unwrap_or(60_000)).unwrap_or(EpollTimeout::ZERO)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_survive_epoll() {
        let instances = Part::ALL.map(|part| Token::Instance(77, part));
        for token in [Token::Signals, Token::Listener, Token::Node].into_iter().chain(instances) {
            assert_eq!(Token::from_number(token.number()), Some(token));
        }
        assert_eq!(Token::from_number(15), None);
    }
}
