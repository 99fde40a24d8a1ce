//! The node's client for the keeper: finds or starts the keeper, and implements [`Processes`]. Shell.
//!
//! One task owns the socket. It sends the node's requests and reports the keeper's events. It reconnects transparently
//! if the connection breaks, and learns from the keeper's table what happened in the meantime. The node is notified
//! only if the keeper itself is gone, after all its instances have exited. A new keeper is then started.
//!
//! *A launch gets exactly one response*, `Launched` or `LaunchFailed`, however often the connection breaks. The task
//! remembers and resends launches until they are answered, and the keeper recognizes runs that it has already seen.
//!
//! *An older keeper* is never sent anything that it would silently ignore. It is replaced transparently as soon as it
//! holds no instances.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::Interest;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::KeeperError;
use super::message::{
    Event, Request, VERSION_CHECKS, VERSION_CONFINES, VERSION_FILES, VERSION_LEASES, VERSION_NEWEST, VERSION_REPORTS,
    VERSION_TERMINALS, VERSION_VOLUMES,
};
pub use super::place::ClientError;
use super::place::{Connected, Link, Place, send};
use super::ports::Ports;
pub use super::sessions::Beside;
use narun_core::confinement::{Confinement, Limits};
use narun_core::ids::{InstanceId, RunId, ServiceName};
use narun_core::layout::Layout;
use narun_core::plan::{Identity, Kept, LaunchPlan, PortProbe, ProcessEvent};
use narun_core::ports::GivenPort;
use narun_core::reason;
use narun_core::terminal::Size;
use narun_core::time::Mono;
use narun_secrets::vault::Vault;
use narun_sys::events::EventSender;

use super::sessions::Sessions;
use super::socket::Socket;
use crate::sandbox::identity::{self, LookUpError};
use crate::systemd;
use crate::verified::{self, Sound, Verified};

/// The first delay between attempts to start or reach a keeper. It doubles up to [`RETRY_LONGEST`].
const RETRY_FIRST: Duration = Duration::from_millis(10);
/// How long a command running alongside an instance has to exit after its client disconnects.
const BESIDE_GRACE: Duration = Duration::from_secs(2);
/// The longest shutdown grace period sent to a version 1 keeper, which applies one period to all instances.
const GRACE_FOR_ALL: Duration = Duration::from_secs(10);
/// The longest delay. A host that cannot start a process, for example for lack of memory, may have recovered by then.
const RETRY_LONGEST: Duration = Duration::from_secs(10);

/// The node's handle to its keeper. The task stops when all clones are dropped; the keeper and its instances keep
/// running.
///
/// The channel is unbounded, because a bound could only be enforced by dropping a kill. The engine's table bounds the
/// backlog: the engine sends a few requests per run, and does not relaunch until the previous launch is answered.
#[derive(Clone, Debug)]
pub struct KeeperClient {
    asks: mpsc::UnboundedSender<Ask>,
    inputs: EventSender<ProcessEvent>,
    keeper: watch::Receiver<Option<i32>>,
}

#[derive(Debug)]
enum Ask {
    Request(Request),
    /// A launch or check whose look-ups are complete.
    Prepared(Box<LaunchPlan>),
    /// A command whose input and output are passed to the node.
    Beside(Box<LaunchPlan>, oneshot::Sender<Result<Beside, String>>),
    /// A request for the master side of an instance's terminal.
    Terminal(InstanceId, oneshot::Sender<Option<OwnedFd>>),
    Shutdown {
        grace_max: Duration,
        done: oneshot::Sender<()>,
    },
}

impl KeeperClient {
    /// Connects to the data directory's keeper, or starts `exe keeper --data-dir …` if there is none. `vault` decrypts
    /// the secrets for programs.
    ///
    /// Events are sent to `inputs`, starting with [`ProcessEvent::Holding`], which is repeated only after
    /// [`ProcessEvent::KeeperLost`]. Events are dropped once the receiver is gone. The task stops when the last clone
    /// of the client is dropped, or after [`Self::shutdown`].
    pub async fn connect_or_start(
        layout: &Layout,
        exe: PathBuf,
        vault: Arc<Vault>,
        inputs: impl Into<EventSender<ProcessEvent>>,
    ) -> Result<(Self, JoinHandle<()>), ClientError> {
        let inputs = inputs.into();
        let place = Place { data_dir: layout.root().to_owned(), log: layout.keeper_log(), exe };
        let connected = place.connect_or_start().await?;
        let (asks, queue) = mpsc::unbounded_channel();
        let (number, keeper) = watch::channel(connected.link.get_ref().peer());
        let (found, look_ups) = mpsc::unbounded_channel();
        let answers = inputs.clone();
        let mut task = Task {
            place,
            vault,
            inputs,
            number,
            queue,
            found,
            look_ups,
            preparing: BTreeMap::new(),
            hashed_for: BTreeMap::new(),
            verified: Verified::default(),
            waiting: VecDeque::new(),
            launches: BTreeMap::new(),
            inherited: BTreeMap::new(),
            kills: BTreeSet::new(),
            leaving: None,
            version: connected.version,
            held: BTreeSet::new(),
            ports: Ports::default(),
            sessions: Sessions::default(),
        };
        let task = tokio::spawn(async move { task.run(connected).await });
        Ok((Self { asks, inputs: answers, keeper }, task))
    }

    /// The keeper's PID, if known. All its descendants are instances.
    pub fn keeper(&self) -> watch::Receiver<Option<i32>> {
        self.keeper.clone()
    }

    /// Stops every instance and then the keeper, and waits until all have exited. Each instance gets its plan's signal,
    /// its grace period (at most `grace_max`), and then SIGKILL for the whole process tree.
    pub async fn shutdown(&self, grace_max: Duration) {
        let (done, gone) = oneshot::channel();
        if self.asks.send(Ask::Shutdown { grace_max, done }).is_ok() {
            // An error means that the task has stopped, as it does after a shutdown.
            let _ = gone.await;
        }
    }

    /// Runs a command alongside an instance and returns the other ends of its input and output. The command does not
    /// outlive this node.
    pub async fn run_beside(&self, plan: Box<LaunchPlan>) -> Result<Beside, String> {
        let (begun, told) = oneshot::channel();
        let gone = || "this node's keeper has exited".to_owned();
        self.asks.send(Ask::Beside(plan, begun)).map_err(|_| gone())?;
        told.await.unwrap_or_else(|_| Err(gone()))
    }

    /// The master side of an instance's terminal, for input, or `None` if the instance has no terminal.
    pub async fn terminal(&self, instance: InstanceId) -> Option<OwnedFd> {
        let (answer, answered) = oneshot::channel();
        self.asks.send(Ask::Terminal(instance, answer)).ok()?;
        answered.await.ok()?
    }

    /// Resizes an instance's terminal.
    pub fn resize(&self, instance: InstanceId, size: Size) {
        self.ask(Request::Resize { instance, size });
    }

    /// Stops a command running alongside an instance: sends SIGHUP, and kills it after a grace period.
    pub fn end_beside(&self, run: RunId) {
        self.ask(Request::Signal { run, signal: libc::SIGHUP, why: None });
        let client = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(BESIDE_GRACE).await;
            // Has no effect if the command has exited.
            client.ask(Request::Kill { run });
        });
    }

    fn ask(&self, request: Request) {
        // The task stops before its client only during node shutdown.
        let _ = self.asks.send(Ask::Request(request));
    }
}

/// Owns processes.
pub trait Processes {
    /// Starts a process.
    fn launch(&mut self, plan: LaunchPlan);
    /// Checks whether a process could be started, without starting it. The result arrives as
    /// [`ProcessEvent::Checked`](narun_core::plan::ProcessEvent::Checked), unless the keeper is lost first.
    fn check(&mut self, plan: LaunchPlan);
    /// Probes the health of a running program. The result arrives as
    /// [`ProcessEvent::Checked`](narun_core::plan::ProcessEvent::Checked).
    fn probe(&mut self, probe: PortProbe);
    /// Sends a signal to the first process of a run, if the run exists. `why` is added to its log.
    fn signal(&mut self, run: RunId, signal: i32, why: Option<String>);
    /// Kills every process of a run.
    fn kill(&mut self, run: RunId);
    /// Lets the keeper forget a finished run.
    fn acknowledge(&mut self, run: RunId);
    /// Closes the listening sockets of all services except these.
    fn keep_sockets(&mut self, services: Vec<ServiceName>);
    /// Extends a run's lease, on the boot clock. At expiry the keeper kills the run, even if the node is gone.
    fn extend(&mut self, run: RunId, until: Mono);
}

impl Processes for KeeperClient {
    fn launch(&mut self, plan: LaunchPlan) {
        self.ask(request_of(Box::new(plan)));
    }

    fn check(&mut self, plan: LaunchPlan) {
        self.ask(request_of(Box::new(plan)));
    }

    fn probe(&mut self, probe: PortProbe) {
        let inputs = self.inputs.clone();
        tokio::spawn(async move {
            let event = ProcessEvent::Checked { run: probe.name, error: crate::probe::run(&probe).await };
            // The receiver is gone during node shutdown.
            let _ = inputs.send(event).await;
        });
    }

    fn signal(&mut self, run: RunId, signal: i32, why: Option<String>) {
        self.ask(Request::Signal { run, signal, why });
    }

    fn kill(&mut self, run: RunId) {
        self.ask(Request::Kill { run });
    }

    fn acknowledge(&mut self, run: RunId) {
        self.ask(Request::Acknowledge { run });
    }

    fn keep_sockets(&mut self, services: Vec<ServiceName>) {
        self.ask(Request::KeepSockets { services });
    }

    fn extend(&mut self, run: RunId, until: Mono) {
        self.ask(Request::Extend { run, until });
    }
}

/// The launch or check request for a plan.
fn request_of(plan: Box<LaunchPlan>) -> Request {
    if plan.check.is_some() { Request::Check { plan } } else { Request::Launch { plan } }
}

/// The failure event for a plan.
fn failed(plan: &LaunchPlan, error: String) -> ProcessEvent {
    match plan.check {
        Some(_) => ProcessEvent::Checked { run: plan.run, error: Some(error) },
        None => ProcessEvent::LaunchFailed { run: plan.run, error },
    }
}

/// The task that connects the client to the keeper.
struct Task {
    place: Place,
    /// Decrypts secrets.
    vault: Arc<Vault>,
    inputs: EventSender<ProcessEvent>,
    number: watch::Sender<Option<i32>>,
    queue: mpsc::UnboundedReceiver<Ask>,
    /// The results of look-ups; at most one per pending launch.
    found: mpsc::UnboundedSender<Found>,
    look_ups: mpsc::UnboundedReceiver<Found>,
    /// Launches that are waiting for a user look-up or for their binary to be hashed.
    preparing: BTreeMap<RunId, Box<LaunchPlan>>,
    /// The launches that are waiting for each binary to be hashed.
    hashed_for: BTreeMap<PathBuf, Vec<RunId>>,
    verified: Verified,
    /// Requests taken from the queue but not yet sent.
    waiting: VecDeque<Ask>,
    /// Unanswered launches, which are resent after reconnecting.
    launches: BTreeMap<RunId, Box<LaunchPlan>>,
    /// The ports of unanswered launches that a previous node process requested. These launches are never sent again.
    inherited: BTreeMap<RunId, Vec<GivenPort>>,
    /// Kills of runs that have not finished, which are also resent.
    kills: BTreeSet<RunId>,
    /// The shutdown in progress, if any.
    leaving: Option<Leaving>,
    /// The negotiated protocol version.
    version: u32,
    /// The runs that the keeper is known to hold.
    held: BTreeSet<RunId>,
    ports: Ports,
    /// Interactive sessions.
    sessions: Sessions,
}

/// The result of a look-up.
enum Found {
    Users(RunId, Result<Vec<(String, Identity)>, LookUpError>),
    Binary(PathBuf, Result<Sound, String>),
}

/// A shutdown in progress.
struct Leaving {
    grace_max: Duration,
    waiters: Vec<oneshot::Sender<()>>,
}

/// Why the task stopped serving a connection.
enum Stop {
    /// The connection broke.
    Broken(io::Error),
    /// The keeper is an older version and holds no instances.
    Outdated,
    /// All clients are gone.
    NotNeeded,
}

/// All clients are gone.
struct NotNeeded;

impl Task {
    async fn run(&mut self, connected: Connected) {
        let Connected { mut link, kept, .. } = connected;
        self.holds(&kept);
        let starting = kept.iter().filter(|kept| kept.is_starting);
        self.inherited = starting.map(|kept| (kept.plan.run, kept.plan.ports.clone())).collect();
        self.tell_reports(&kept).await;
        let mut holding = ProcessEvent::Holding(kept);
        loop {
            self.tell(holding).await;
            // Runs for the lifetime of this keeper, and of any keeper that replaces it while it is empty.
            loop {
                match self.serve(&link).await {
                    Stop::NotNeeded => return,
                    Stop::Outdated => match self.replace(&link).await {
                        Ok(Some(new)) => {
                            link = self.met(new).0;
                            continue;
                        }
                        Ok(None) => return self.let_go(),
                        Err(NotNeeded) => return,
                    },
                    Stop::Broken(_) if self.leaving.is_some() => {}
                    Stop::Broken(error) => tracing::warn!(%error, "lost the connection to the keeper"),
                }
                match self.reconnect().await {
                    Ok(Some(again)) => {
                        let kept;
                        (link, kept) = self.met(again);
                        self.catch_up(kept).await;
                    }
                    Ok(None) => break,
                    Err(NotNeeded) => return,
                }
            }
            self.tell_lost().await;
            match self.start_again().await {
                Ok(Some(new)) => {
                    let kept;
                    (link, kept) = self.met(new);
                    holding = ProcessEvent::Holding(kept);
                }
                Ok(None) => return self.let_go(),
                Err(NotNeeded) => return,
            }
        }
    }

    /// Records the state of the keeper on a new connection.
    fn met(&mut self, connected: Connected) -> (Link, Vec<Kept>) {
        let Connected { link, version, kept } = connected;
        self.version = version;
        self.sessions.broke();
        self.holds(&kept);
        (link, kept)
    }

    fn holds(&mut self, kept: &[Kept]) {
        self.held = kept.iter().map(|kept| kept.plan.run).collect();
        self.ports = Ports::of(kept);
    }

    /// Whether the keeper should be replaced with the current version.
    fn is_outdated(&self) -> bool {
        let holds_nothing = self.held.is_empty() && self.launches.is_empty() && self.preparing.is_empty();
        self.version < VERSION_NEWEST && holds_nothing && self.leaving.is_none()
    }

    /// Stops an empty keeper and starts a new one. Returns `None` if a shutdown was requested in the meantime.
    async fn replace(&mut self, link: &Link) -> Result<Option<Connected>, NotNeeded> {
        tracing::info!(version = self.version, "replacing the keeper, which is an older version and has no instances");
        if send(link, Some(&Request::Shutdown { grace_ms: 0 })).await.is_err() {
            // The request was not delivered. It is repeated on the next connection, unless the keeper is gone.
            return match self.reconnect().await? {
                Some(again) => Ok(Some(again)),
                None => self.start_again().await,
            };
        }
        let mut pause = RETRY_FIRST;
        while let Err(error) = self.place.sweep().await {
            if !matches!(error, KeeperError::Running(_)) {
                tracing::error!(%error, "cannot clean up after the keeper");
                break;
            }
            self.pause(&mut pause).await?;
        }
        self.start_again().await
    }

    /// Sends requests and receives events until the connection can no longer be used.
    async fn serve(&mut self, link: &Link) -> Stop {
        self.number.send_replace(link.get_ref().peer());
        let mut unsent = None;
        loop {
            if unsent.is_none() && self.waiting.is_empty() && self.is_outdated() {
                return Stop::Outdated;
            }
            while unsent.is_none()
                && let Some(ask) = self.waiting.pop_front()
            {
                unsent = match self.prepare_first(ask).await {
                    Some(Ask::Request(Request::Launch { plan })) if self.is_beyond_keeper(&plan) => {
                        self.refuse_launch(plan.run).await;
                        continue;
                    }
                    Some(Ask::Request(Request::Check { plan }))
                        if plan.needs_values() && self.version < VERSION_VOLUMES
                            || plan.is_handed() && self.version < VERSION_TERMINALS =>
                    {
                        let error = match plan.refresh() {
                            Some(_) => {
                                "this node's keeper is an older version; restart the instance to update its files"
                            }
                            None if plan.is_handed() => {
                                "this node's keeper was started by an older version of narun and is replaced once it \
                                 has no instances; to replace it now, run `narun stop` and `narun start` on this node, which stops its instances"
                            }
                            None => "this node's keeper is an older version",
                        };
                        let error = error.to_owned();
                        self.tell(ProcessEvent::Checked { run: plan.run, error: Some(error) }).await;
                        continue;
                    }
                    // This keeper cannot run checks, so any error surfaces at the launch.
                    Some(Ask::Request(Request::Check { plan })) if self.version < VERSION_CHECKS => {
                        self.tell(ProcessEvent::Checked { run: plan.run, error: None }).await;
                        continue;
                    }
                    Some(Ask::Request(Request::KeepSockets { .. })) if self.version < VERSION_VOLUMES => continue,
                    Some(Ask::Request(Request::Terminal { instance })) if self.version < VERSION_TERMINALS => {
                        self.sessions.has_terminal(&instance, None);
                        continue;
                    }
                    Some(Ask::Request(Request::Resize { .. })) if self.version < VERSION_TERMINALS => continue,
                    Some(ask) => {
                        let request = self.note(ask);
                        self.with_secrets(request).await
                    }
                    None => continue,
                };
            }
            tokio::select! {
                event = link.async_io(Interest::READABLE, Socket::receive_with) => match event {
                    Ok(Some((event, given))) => self.report(event, given).await,
                    Ok(None) => return Stop::Broken(io::ErrorKind::UnexpectedEof.into()),
                    Err(e) => return Stop::Broken(e),
                },
                sent = send(link, unsent.as_ref()), if unsent.is_some() => match sent {
                    Ok(()) => unsent = None,
                    Err(e) if e.kind() == io::ErrorKind::InvalidData => self.refuse(unsent.take(), &e).await,
                    Err(e) => return Stop::Broken(e),
                },
                Some(found) = self.look_ups.recv() => self.looked_up(found).await,
                ask = self.queue.recv(), if unsent.is_none() => match ask {
                    Some(ask) => self.waiting.push_back(ask),
                    None => return Stop::NotNeeded,
                },
            }
        }
    }

    /// Starts the slow preparation of a request in the background: the user look-up for a launch or check, and hashing
    /// the binary for a launch. Returns requests that need no preparation. A launch that is stopped during preparation
    /// fails.
    async fn prepare_first(&mut self, ask: Ask) -> Option<Ask> {
        match ask {
            Ask::Prepared(plan) => self.with_ports(plan).await,
            Ask::Beside(plan, begun) => {
                self.sessions.begins(&plan, begun);
                Box::pin(self.prepare_first(Ask::Request(request_of(plan)))).await
            }
            Ask::Terminal(instance, answer) => {
                self.sessions.wants_terminal(instance.clone(), answer);
                Some(Ask::Request(Request::Terminal { instance }))
            }
            Ask::Request(Request::Launch { plan } | Request::Check { plan }) => {
                let (run, found) = (plan.run, self.found.clone());
                // Both tasks finish on their own. The send fails harmlessly if the client is gone.
                let users = plan.unknown_users();
                if !users.is_empty() {
                    let look_up = |user: String| identity::look_up(&user).map(|identity| (user, identity));
                    let look_up = move || drop(found.send(Found::Users(run, users.into_iter().map(look_up).collect())));
                    tokio::task::spawn_blocking(look_up);
                } else if plan.check.is_none() && !plan.is_of_host() && self.verified.wants(&plan.binary) {
                    let binary = plan.binary.clone();
                    let waiting = self.hashed_for.entry(binary.clone()).or_default();
                    waiting.push(run);
                    if waiting.len() == 1 {
                        let hash = move || drop(found.send(Found::Binary(binary.clone(), verified::verify(&binary))));
                        tokio::task::spawn_blocking(hash);
                    }
                } else {
                    return self.with_ports(plan).await;
                }
                self.preparing.insert(run, plan);
                None
            }
            Ask::Request(Request::Kill { run } | Request::Signal { run, .. }) if self.preparing.contains_key(&run) => {
                self.preparing.remove(&run);
                let error = "stopped before it could start".to_owned();
                self.tell(ProcessEvent::LaunchFailed { run, error }).await;
                None
            }
            ask => Some(ask),
        }
    }

    /// Assigns a program's ports. A check needs none.
    async fn with_ports(&mut self, mut plan: Box<LaunchPlan>) -> Option<Ask> {
        if plan.check.is_none()
            && let Err(error) = self.ports.give(&mut plan)
        {
            self.tell(failed(&plan, error)).await;
            return None;
        }
        Some(Ask::Request(request_of(plan)))
    }

    /// Resumes the launches that were waiting for a look-up, unless they have already been answered.
    async fn looked_up(&mut self, found: Found) {
        match found {
            Found::Users(run, found) => {
                let Some(mut plan) = self.preparing.remove(&run) else { return };
                match found {
                    Ok(found) => {
                        found.into_iter().for_each(|(user, identity)| plan.take_identity(&user, identity));
                        self.waiting.push_back(Ask::Request(request_of(plan)));
                    }
                    Err(error) => self.tell(failed(&plan, error.to_string())).await,
                }
            }
            Found::Binary(binary, found) => {
                let waiting = self.hashed_for.remove(&binary).unwrap_or_default();
                let plans: Vec<_> = waiting.iter().filter_map(|run| self.preparing.remove(run)).collect();
                match found {
                    Ok(sound) => {
                        self.verified.note(sound);
                        self.waiting.extend(plans.into_iter().map(Ask::Prepared));
                    }
                    Err(error) => {
                        for plan in plans {
                            self.tell(failed(&plan, error.clone())).await;
                        }
                    }
                }
            }
        }
    }

    /// Remembers requests that must be resent after a reconnect, and returns the request to send.
    fn note(&mut self, ask: Ask) -> Request {
        match ask {
            Ask::Prepared(plan) | Ask::Beside(plan, _) => self.note(Ask::Request(request_of(plan))),
            Ask::Terminal(instance, _) => Request::Terminal { instance },
            Ask::Request(request) => {
                match &request {
                    // Not resent: a client that loses the command requests it again.
                    Request::Check { plan } if plan.is_handed() => {}
                    Request::Launch { plan } | Request::Check { plan } => {
                        self.launches.insert(plan.run, plan.clone());
                    }
                    Request::Kill { run } => drop(self.kills.insert(*run)),
                    // Only finished runs are acknowledged.
                    Request::Acknowledge { run } => drop(self.held.remove(run)),
                    _ => {}
                }
                request
            }
            Ask::Shutdown { grace_max, done } => {
                let leaving = self.leaving.get_or_insert(Leaving { grace_max, waiters: Vec::new() });
                leaving.waiters.push(done);
                self.shutdown(grace_max)
            }
        }
    }

    /// Decrypts a launch's secrets just before it is sent. On failure, reports the error and returns `None`.
    async fn with_secrets(&mut self, request: Request) -> Option<Request> {
        let (Request::Launch { mut plan } | Request::Check { mut plan }) = request else { return Some(request) };
        if !plan.needs_values() {
            return Some(Request::Check { plan });
        }
        for secret in &mut plan.secrets {
            let name = secret.name.as_str();
            match self.vault.open(name, secret.version, &std::mem::take(&mut secret.sealed)) {
                Ok(value) => secret.value = Some(value),
                Err(error) => {
                    let error = format!("cannot read {}: {error}", reason::secret(name));
                    self.launches.remove(&plan.run);
                    self.tell(failed(&plan, error)).await;
                    return None;
                }
            }
        }
        Some(request_of(plan))
    }

    fn shutdown(&self, grace_max: Duration) -> Request {
        let grace = if self.version < VERSION_CONFINES { grace_max.min(GRACE_FOR_ALL) } else { grace_max };
        Request::Shutdown { grace_ms: u64::try_from(grace.as_millis()).unwrap_or(u64::MAX) }
    }

    /// Whether a plan needs a feature that this keeper would silently ignore.
    fn is_beyond_keeper(&self, plan: &LaunchPlan) -> bool {
        let LaunchPlan {
            confinement,
            identity,
            lease_until,
            files,
            secrets,
            volumes,
            before,
            instead,
            terminal,
            // Every keeper supports these.
            instance: _,
            run: _,
            launch_hash: _,
            binary: _,
            interpreter: _,
            args: _,
            env: _,
            work_dir: _,
            log_dir: _,
            replaceable: _,
            revision: _,
            // Checked through `is_of_host`, `is_step` and `systemd::is_asked`.
            called: _,
            is_ledger_run: _,
            sockets: _,
            notify: _,
            // These matter only with secrets, files or a step, which are checked.
            shows_secrets: _,
            reloads: _,
            starts: _,
            // The node assigns ports and directs stops itself.
            ports: _,
            stop: _,
            // Checks are separate requests with their own version tests.
            check: _,
            // Not checked: an older keeper ignores it.
            directory: _,
        } = plan;
        let Confinement {
            limits,
            // The comparison with the default covers these.
            user: _,
            capabilities: _,
            namespaces: _,
            network: _,
            landlock: _,
            best_effort: _,
            require_strict: _,
            reach: _,
        } = confinement;
        let Limits {
            // The comparison with the default covers these.
            memory_low: _,
            memory_max: _,
            cpu_millicores: _,
            pids_max: _,
            cgroup_parent: _,
            // Not checked: an older keeper that applies the other limits ignores these.
            open_files: _,
            disk_max: _,
        } = limits;
        let asks_much = *confinement != Confinement::default() || identity.is_some();
        self.version < VERSION_CONFINES && asks_much
            || self.version < VERSION_LEASES && lease_until.is_some()
            // The keeper would use the service's name as `argv[0]`, and many programs would then not find their files.
            || self.version < VERSION_CHECKS && plan.is_of_host()
            || self.version < VERSION_FILES && !(files.is_empty() && secrets.is_empty())
            || self.version < VERSION_TERMINALS && terminal.is_some()
            || self.version < VERSION_REPORTS && plan.is_step()
            || self.version < VERSION_VOLUMES
                && !(volumes.is_empty() && before.is_empty() && instead.is_empty() && !systemd::is_asked(plan))
    }

    async fn refuse_launch(&mut self, run: RunId) {
        let error = "this node's keeper was started by an older version of narun, which lacks a feature that this \
                     specification needs (a sandbox, limits, a lease, a host program, shared files, secrets, volumes, sockets, a terminal, or workflow steps); the keeper is replaced once it has no instances; to replace it now, run `narun stop` and `narun start` on this node, \
                     which stops its instances"
            .to_owned();
        self.tell(ProcessEvent::LaunchFailed { run, error }).await;
    }

    /// Fails a request that is too long to send. Only a plan can be too long.
    async fn refuse(&mut self, request: Option<Request>, error: &io::Error) {
        if let Some(Request::Launch { plan } | Request::Check { plan }) = request {
            self.launches.remove(&plan.run);
            self.tell(failed(&plan, format!("cannot send the launch plan to the keeper: {error}"))).await;
        }
    }

    async fn tell(&mut self, event: ProcessEvent) {
        if let ProcessEvent::Checked { run, error: Some(error) } = &event
            && self.sessions.has_ended(run, Err(error.clone()))
        {
            return;
        }
        // A node that is shutting down has stopped listening, but may still be waiting for its instances to exit.
        let _ = self.inputs.send(event).await;
    }

    /// Delivers the reports of finished jobs. This must precede their exit events.
    async fn tell_reports(&mut self, kept: &[Kept]) {
        for Kept { plan, report, .. } in kept {
            if let Some(text) = report.clone() {
                self.tell(ProcessEvent::Reported { run: plan.run, text }).await;
            }
        }
    }

    /// Forwards an event and the file descriptors that came with it.
    async fn report(&mut self, event: Event, mut given: Vec<OwnedFd>) {
        let event = match event {
            Event::Launched { run, pid, at, enforced } => {
                let ports = self.answered(&run).unwrap_or_default();
                self.held.insert(run);
                ProcessEvent::Launched { run, pid, at, enforced, ports }
            }
            Event::LaunchFailed { run, error } => {
                self.ports.ended(&run);
                self.answered(&run);
                self.held.remove(&run);
                self.kills.remove(&run);
                ProcessEvent::LaunchFailed { run, error }
            }
            Event::Exited { run, ended, report } => {
                self.ports.ended(&run);
                self.kills.remove(&run);
                if let Some(text) = report {
                    self.tell(ProcessEvent::Reported { run, text }).await;
                }
                ProcessEvent::Exited { run, ended }
            }
            Event::Checked { run, ended: Some(ended), .. } => {
                self.sessions.has_ended(&run, Ok(ended));
                return;
            }
            Event::Checked { run, error, ended: None } => {
                self.launches.remove(&run);
                ProcessEvent::Checked { run, error }
            }
            Event::Terminal { instance } => return self.sessions.has_terminal(&instance, given.pop()),
            Event::Handed { run } => {
                if !self.sessions.has_begun(&run, given) {
                    self.waiting.push_back(Ask::Request(Request::Kill { run }));
                }
                return;
            }
            // These events belong to the handshake, which is complete.
            Event::Welcome { .. } | Event::Refused { .. } | Event::Holding { .. } => return,
        };
        self.tell(event).await;
    }

    /// Marks a launch as answered. Returns its ports, or `None` if the launch was not pending.
    fn answered(&mut self, run: &RunId) -> Option<Vec<GivenPort>> {
        self.launches.remove(run).map(|plan| plan.ports).or_else(|| self.inherited.remove(run))
    }

    /// Reconnects to the same keeper. Returns `None` once the keeper is gone and all its instances have exited.
    async fn reconnect(&mut self) -> Result<Option<Connected>, NotNeeded> {
        let mut pause = RETRY_FIRST;
        loop {
            match self.place.connect().await {
                Ok(Some(connected)) => return Ok(Some(connected)),
                Ok(None) => match self.place.sweep().await {
                    Ok(swept) => {
                        if self.leaving.is_none() {
                            tracing::error!(swept, "the keeper died, and its instances were killed");
                        }
                        return Ok(None);
                    }
                    // The keeper is running without a socket, so it is exiting or still starting.
                    Err(KeeperError::Running(_)) => {}
                    Err(error) => tracing::error!(%error, "cannot clean up after the keeper"),
                },
                Err(error) => tracing::warn!(%error, "cannot reach the keeper"),
            }
            self.pause(&mut pause).await?;
        }
    }

    /// After a reconnect, reports missed events and resends requests that may have been lost.
    async fn catch_up(&mut self, kept: Vec<Kept>) {
        let known: BTreeSet<RunId> = kept.iter().map(|kept| kept.plan.run).collect();
        self.kills.retain(|run| known.contains(run) || self.launches.contains_key(run));
        self.tell_reports(&kept).await;
        let failed: Vec<_> = self.inherited.extract_if(.., |run, _| !known.contains(run)).collect();
        for (run, _) in failed {
            let error = "the launch failed while the node was disconnected from the keeper".to_owned();
            self.tell(ProcessEvent::LaunchFailed { run, error }).await;
        }
        for Kept { plan, pid, started_at, ended, enforced, .. } in kept.into_iter().filter(|kept| !kept.is_starting) {
            let run = plan.run;
            if self.answered(&run).is_some() {
                self.tell(ProcessEvent::Launched { run, pid, at: started_at, enforced, ports: plan.ports }).await;
            }
            if let Some(ended) = ended {
                // This may be a duplicate. If so, the acknowledgement was lost, and this event makes the node resend
                // it.
                self.kills.remove(&run);
                self.tell(ProcessEvent::Exited { run, ended }).await;
            }
        }
        let launches = self.launches.values().map(|plan| request_of(plan.clone()));
        let kills = self.kills.iter().map(|run| Request::Kill { run: *run });
        let leaving = self.leaving.iter().map(|leaving| self.shutdown(leaving.grace_max));
        let again: VecDeque<Ask> = launches.chain(kills).chain(leaving).map(Ask::Request).collect();
        let later = std::mem::replace(&mut self.waiting, again);
        self.waiting.extend(later);
    }

    /// Reports that the keeper is gone. Discards all pending requests and fails every pending launch.
    async fn tell_lost(&mut self) {
        self.number.send_replace(None);
        while let Ok(ask) = self.queue.try_recv() {
            self.waiting.push_back(ask);
        }
        self.kills.clear();
        for ask in std::mem::take(&mut self.waiting) {
            // Requests that expect no response are dropped.
            let _ = self.note(ask);
        }
        let preparing = std::mem::take(&mut self.preparing).into_values();
        let launches = std::mem::take(&mut self.launches).into_values().chain(preparing);
        // The engine repeats checks with the next keeper.
        for plan in launches.filter(|plan| plan.check.is_none()) {
            self.tell(failed(&plan, "the keeper exited before it could start the program".to_owned())).await;
        }
        self.kills.clear();
        self.inherited.clear();
        self.tell(ProcessEvent::KeeperLost).await;
    }

    /// Starts a new keeper, retrying indefinitely. Returns `None` if a shutdown was requested.
    async fn start_again(&mut self) -> Result<Option<Connected>, NotNeeded> {
        let mut pause = RETRY_FIRST;
        while self.leaving.is_none() {
            match self.place.connect_or_start().await {
                Ok(connected) => return Ok(Some(connected)),
                Err(error) => tracing::error!(%error, "cannot start a keeper"),
            }
            self.pause(&mut pause).await?;
        }
        Ok(None)
    }

    /// Sleeps and doubles the delay. Returns early on a shutdown request, and queues all other requests.
    async fn pause(&mut self, pause: &mut Duration) -> Result<(), NotNeeded> {
        let until = Instant::now() + *pause;
        *pause = (*pause * 2).min(RETRY_LONGEST);
        while let Ok(ask) = timeout_at(until, self.queue.recv()).await {
            match ask.ok_or(NotNeeded)? {
                shutdown @ Ask::Shutdown { .. } => {
                    let _ = self.note(shutdown);
                    return Ok(());
                }
                ask => self.waiting.push_back(ask),
            }
        }
        Ok(())
    }

    /// Notifies the callers of `shutdown` that the keeper has exited.
    fn let_go(&mut self) {
        for waiter in self.leaving.take().into_iter().flat_map(|leaving| leaving.waiters) {
            // The caller may have stopped waiting.
            let _ = waiter.send(());
        }
    }
}
