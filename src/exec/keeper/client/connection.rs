//! The node's connection to one keeper. Shell.
//!
//! ```text
//! Open --broken--> Reconnecting --keeper found--> Open
//!                       \--keeper gone and swept--> Gone --restart--> Absent <--failed--> Starting --> Open
//! ```
//!
//! *A launch gets exactly one response*, `Launched` or `LaunchFailed`, however often the connection breaks. Launches
//! are remembered and resent until they are answered, and the keeper recognizes runs that it has already seen. After a
//! reconnect, the keeper's table shows what happened in the meantime.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::io::Interest;
use tokio::time::{Instant, sleep_until};

use narun_core::backoff::doubled;
use narun_core::ids::{RunId, ServiceName};
use narun_core::permanent;
use narun_core::plan::{Kept, LaunchPlan, ProcessEvent};
use narun_core::ports::GivenPort;
use narun_core::proxy::proxy_instance;
use narun_core::reason;
use narun_core::shell_error::ShellError;
use narun_secrets::vault::Vault;

use super::place::{ClientError, Connected, Link, Place, RETRY_FIRST, RETRY_LONGEST, send_with};
use super::sessions::Sessions;
use super::watchdog::Watchdog;
use super::{failed, reports, request_of};
use crate::keeper::message::{Event, Request, VERSION_0_12};
use crate::keeper::socket::Socket;
use crate::sandbox::root;

/// A request with its file descriptors.
pub(super) type Outgoing = (Request, Vec<OwnedFd>);

pub(super) struct Connection {
    place: Place,
    vault: Arc<Vault>,
    state: State,
    /// The negotiated protocol version.
    pub(super) version: u32,
    /// The keeper's PID, while it may have instances.
    pub(super) pid: Option<i32>,
    watchdog: Option<Watchdog>,
    /// Requests that have not been sent. The engine's table bounds their number.
    outbox: VecDeque<Outgoing>,
    /// The request that is being sent. Only this one contains decrypted secrets.
    sending: Option<Outgoing>,
    /// The runs in the keeper's table.
    runs: BTreeMap<RunId, Stage>,
    /// Unanswered launches and checks.
    pending: BTreeMap<RunId, Box<LaunchPlan>>,
    /// Kills of runs that have not finished.
    kills: BTreeSet<RunId>,
    /// The last list of services whose sockets stay open.
    listening: Option<Vec<ServiceName>>,
    /// The longest grace period of a requested shutdown.
    shutdown: Option<Duration>,
    pub(super) sessions: Sessions,
}

enum State {
    Open(Link),
    /// Yields `None` once the keeper is gone and all its instances have exited.
    Reconnecting(BoxFuture<'static, Option<Connected>>),
    Gone,
    /// A new keeper is started at this time. The duration is the delay after the next failure.
    Absent(Instant, Duration),
    Starting(BoxFuture<'static, Result<Connected, ClientError>>, Duration),
}

/// The stage of a run in the keeper's table.
enum Stage {
    /// An unanswered launch that a previous node process requested, with its ports. It is never sent again.
    Inherited(Vec<GivenPort>),
    Running,
    /// Finished, but not yet acknowledged.
    Ended,
}

/// What happened on a connection.
pub(super) enum Update {
    Events(Vec<ProcessEvent>),
    /// The connection is open again, and these events were missed.
    Reconnected(Vec<ProcessEvent>),
    /// A new keeper is running, with this table.
    Started(Vec<Kept>),
    /// The keeper and all its instances have exited. The caller continues with [`Connection::take_losses`].
    Gone,
}

/// What was lost with a keeper.
pub(super) struct Losses {
    /// The runs that had not finished.
    pub(super) runs: Vec<RunId>,
    /// The launches and checks that had not been answered.
    pub(super) plans: Vec<LaunchPlan>,
}

impl Connection {
    /// Also returns the keeper's table.
    pub(super) fn new(place: Place, connected: Connected, vault: Arc<Vault>) -> (Self, Vec<Kept>) {
        let mut connection = Self {
            place,
            vault,
            state: State::Gone,
            version: connected.version,
            pid: None,
            watchdog: None,
            outbox: VecDeque::new(),
            sending: None,
            runs: BTreeMap::new(),
            pending: BTreeMap::new(),
            kills: BTreeSet::new(),
            listening: None,
            shutdown: None,
            sessions: Sessions::default(),
        };
        let kept = connection.open(connected);
        (connection, kept)
    }

    /// Whether this keeper holds a run or was asked to start it.
    pub(super) fn knows(&self, run: &RunId) -> bool {
        self.runs.contains_key(run) || self.pending.contains_key(run)
    }

    /// Whether a run has not finished.
    pub(super) fn is_running(&self, run: &RunId) -> bool {
        self.runs.get(run).is_some_and(|stage| !matches!(stage, Stage::Ended))
    }

    /// Whether the keeper may still write to a run's log, for the run itself or for a command alongside it.
    pub(super) fn is_logging(&self, run: &RunId) -> bool {
        self.is_running(run) || self.pending.values().any(|plan| plan.alongside() == Some(*run))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty() && self.pending.is_empty()
    }

    pub(super) fn is_gone(&self) -> bool {
        matches!(self.state, State::Gone)
    }

    pub(super) fn is_shutting_down(&self) -> bool {
        self.shutdown.is_some()
    }

    pub(super) fn is_silent(&self) -> bool {
        self.watchdog.as_ref().is_some_and(Watchdog::is_silent)
    }

    /// Checks that the keeper responds. Call at the watchdog's interval.
    pub(super) fn check(&mut self) {
        if self.watchdog.as_mut().is_some_and(Watchdog::check) {
            // The cheapest requests that have a response in each version. The proxy has no terminal.
            let is_old = self.version < VERSION_0_12;
            self.send(if is_old { Request::List } else { Request::Terminal { instance: proxy_instance() } });
        }
    }

    /// Queues a request, and remembers it if it must be resent after a reconnect.
    pub(super) fn send(&mut self, request: Request) {
        match &request {
            Request::Launch { plan } | Request::Check { plan } => drop(self.pending.insert(plan.run, plan.clone())),
            Request::Kill { run } if self.is_running(run) || self.pending.contains_key(run) => {
                self.kills.insert(*run);
            }
            Request::Acknowledge { run } if !self.is_running(run) => {
                self.runs.remove(run);
                root::discard_in_background(self.place.dir.path(), run);
            }
            Request::KeepSockets { services } => self.listening = Some(services.clone()),
            _ => {}
        }
        self.outbox.push_back((request, Vec::new()));
    }

    /// Queues requests ahead of all others. Call this only right after the connection was opened.
    pub(super) fn send_first(&mut self, requests: Vec<Outgoing>) {
        requests.into_iter().rev().for_each(|request| self.outbox.push_front(request));
    }

    /// Asks the keeper to stop its instances, each within `grace_max`, and to exit.
    pub(super) fn shut_down(&mut self, grace_max: Duration) {
        self.shutdown.get_or_insert(grace_max);
        self.send(shutdown_request(grace_max));
    }

    /// Forgets a keeper that is gone.
    pub(super) fn take_losses(&mut self) -> Losses {
        let runs = self.runs.keys().copied().filter(|run| self.is_running(run)).collect();
        self.runs.clear();
        self.kills.clear();
        self.outbox.clear();
        self.sessions.broke();
        Losses { runs, plans: std::mem::take(&mut self.pending).into_values().map(|plan| *plan).collect() }
    }

    /// Starts a new keeper in place of one that is gone, retrying until a shutdown is requested.
    pub(super) fn restart(&mut self) {
        self.state = State::Absent(Instant::now(), RETRY_FIRST);
    }

    /// Sends the queued requests, unless the connection is broken.
    pub(super) async fn flush(&mut self) {
        // No engine is left to receive errors.
        while self.take_next().is_some() || self.sending.is_some() {
            let State::Open(link) = &self.state else { return };
            let Some((request, given)) = self.sending.take() else { continue };
            if send_with(link, &request, &given).await.is_err_and(|e| e.kind() != ErrorKind::InvalidData) {
                return;
            }
        }
    }

    /// Sends requests and maintains the connection until there is something to report. Cancel-safe.
    pub(super) async fn next(&mut self) -> Update {
        loop {
            match &mut self.state {
                State::Open(_) => match self.exchange().await {
                    Ok(None) => {}
                    Ok(Some(events)) => return Update::Events(events),
                    Err(error) => self.broke(&error),
                },
                State::Reconnecting(attempt) => {
                    let Some(connected) = attempt.await else {
                        (self.state, self.pid, self.watchdog) = (State::Gone, None, None);
                        return Update::Gone;
                    };
                    let missed = self.catch_up(&connected.kept);
                    self.open(connected);
                    return Update::Reconnected(missed);
                }
                State::Gone => std::future::pending().await,
                State::Absent(..) if self.shutdown.is_some() => {
                    self.state = State::Gone;
                    return Update::Gone;
                }
                &mut State::Absent(at, pause) => {
                    sleep_until(at).await;
                    let place = self.place.clone();
                    self.state = State::Starting(async move { place.connect_or_start().await }.boxed(), pause);
                }
                State::Starting(attempt, pause) => match attempt.await {
                    Ok(connected) => return Update::Started(self.open(connected)),
                    Err(error) => {
                        tracing::error!(%error, "cannot start a keeper");
                        self.state = State::Absent(Instant::now() + *pause, doubled(*pause, 1, RETRY_LONGEST));
                    }
                },
            }
        }
    }

    /// Sends one request or receives one event. Returns `None` if a request was sent.
    async fn exchange(&mut self) -> io::Result<Option<Vec<ProcessEvent>>> {
        if let Some(failure) = self.take_next() {
            return Ok(Some(vec![failure]));
        }
        let State::Open(link) = &self.state else { return Ok(None) };
        let sending = self.sending.as_ref();
        let send = async {
            match sending {
                Some((request, given)) => send_with(link, request, given).await,
                None => std::future::pending().await,
            }
        };
        // If the keeper exits with unread requests, the kernel reports that before the keeper's last events.
        let is_closed = |error: &io::Error| matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset);
        let receive = || async move {
            let event = match link.async_io(Interest::READABLE, Socket::receive_with).await {
                Err(error) if is_closed(&error) => link.async_io(Interest::READABLE, Socket::receive_with).await,
                event => event,
            };
            event?.ok_or(io::Error::from(ErrorKind::UnexpectedEof))
        };
        tokio::select! {
            event = receive() => {
                let (event, given) = event?;
                Ok(Some(self.receive(event, given)))
            }
            sent = send => match sent {
                Err(error) if is_closed(&error) => {
                    let (event, given) = receive().await?;
                    Ok(Some(self.receive(event, given)))
                }
                Err(error) if error.kind() != ErrorKind::InvalidData => Err(error),
                sent => Ok(match (self.sending.take(), sent) {
                    // Only a plan can be too long to send.
                    (Some((Request::Launch { plan } | Request::Check { plan }, _)), Err(error)) => {
                        Some(vec![self.fail(&plan, format!("cannot send the launch plan to the keeper: {error}"))])
                    }
                    _ => None,
                }),
            },
        }
    }

    /// Makes the next request ready to be sent, which decrypts its secrets. Returns the failure event if that fails.
    fn take_next(&mut self) -> Option<ProcessEvent> {
        if self.sending.is_some() {
            return None;
        }
        let (mut request, given) = self.outbox.pop_front()?;
        if let Request::Launch { plan } | Request::Check { plan } = &mut request
            && let Err(error) = decrypt(plan, &self.vault)
        {
            return Some(self.fail(plan, error.to_string()));
        }
        // The launch reports the error.
        if let Request::Prepare { plan, .. } = &mut request
            && decrypt(plan, &self.vault).is_err()
        {
            request = Request::Discard { instance: plan.instance.clone() };
        }
        self.sending = Some((request, given));
        None
    }

    fn fail(&mut self, plan: &LaunchPlan, error: String) -> ProcessEvent {
        self.forget(&plan.run);
        failed(plan, error)
    }

    fn forget(&mut self, run: &RunId) {
        self.pending.remove(run);
        self.runs.remove(run);
        self.kills.remove(run);
    }

    /// Records an event of the keeper, and returns what the engine must learn of it.
    fn receive(&mut self, event: Event, mut given: Vec<OwnedFd>) -> Vec<ProcessEvent> {
        self.watchdog.iter_mut().for_each(Watchdog::heard);
        match event {
            Event::Launched { run, pid, at, enforced } => {
                let ports = self.answered(&run).unwrap_or_default();
                self.runs.insert(run, Stage::Running);
                return vec![ProcessEvent::Launched { run, pid, at, enforced, ports }];
            }
            Event::LaunchFailed { run, error } => {
                self.forget(&run);
                return vec![ProcessEvent::LaunchFailed { run, error }];
            }
            Event::Exited { run, ended, report } => {
                self.kills.remove(&run);
                self.runs.insert(run, Stage::Ended);
                let report = report.map(|text| ProcessEvent::Reported { run, text });
                return report.into_iter().chain([ProcessEvent::Exited { run, ended }]).collect();
            }
            Event::Checked { run, error, ended } => {
                self.forget(&run);
                match ended {
                    Some(ended) => drop(self.sessions.has_ended(&run, Ok(ended))),
                    None => return vec![ProcessEvent::Checked { run, error }],
                }
            }
            Event::Notified { run, notified } => return vec![ProcessEvent::Notified { run, notified }],
            Event::Terminal { instance } => self.sessions.has_terminal(&instance, given.pop()),
            Event::Handed { run } => {
                if !self.sessions.has_started(&run, given) {
                    self.send(Request::Kill { run });
                }
            }
            // These events belong to the handshake, which is complete.
            Event::Welcome { .. } | Event::Refused { .. } | Event::Holding { .. } => {}
        }
        Vec::new()
    }

    /// Marks a launch as answered. Returns its ports, or `None` if the launch was not pending.
    fn answered(&mut self, run: &RunId) -> Option<Vec<GivenPort>> {
        match (self.pending.remove(run), self.runs.get(run)) {
            (Some(plan), _) => Some(plan.ports),
            (None, Some(Stage::Inherited(ports))) => Some(ports.clone()),
            (None, _) => None,
        }
    }

    fn broke(&mut self, error: &io::Error) {
        let is_expected = self.shutdown.is_some();
        if !is_expected {
            tracing::warn!(%error, keeper = self.place.dir.number(), "lost the connection to the keeper");
        }
        // A plan is resent from `pending`, so that its decrypted secrets are not kept.
        let is_plan = |request: &Request| {
            matches!(request, Request::Launch { .. } | Request::Check { .. } | Request::Prepare { .. })
        };
        if let Some(unsent) = self.sending.take().filter(|(request, _)| !is_plan(request)) {
            self.outbox.push_front(unsent);
        }
        let place = self.place.clone();
        self.state = State::Reconnecting(async move { place.reconnect(is_expected).await }.boxed());
    }

    /// The events that were missed while the connection was broken, according to the keeper's table.
    fn catch_up(&mut self, kept: &[Kept]) -> Vec<ProcessEvent> {
        let known: BTreeSet<RunId> = kept.iter().map(|kept| kept.plan.run).collect();
        let mut missed: Vec<ProcessEvent> = reports(kept).collect();
        for (run, stage) in self.runs.extract_if(.., |run, _| !known.contains(run)) {
            let error = "the launch failed while the node was disconnected from the keeper".to_owned();
            missed.extend(match stage {
                Stage::Inherited(_) => Some(ProcessEvent::LaunchFailed { run, error }),
                Stage::Running => Some(ProcessEvent::Lost { run }),
                Stage::Ended => None,
            });
        }
        for Kept { plan, pid, started_at, ended, enforced, .. } in kept.iter().filter(|kept| !kept.is_starting) {
            let (run, pid, at) = (plan.run, *pid, *started_at);
            if let Some(ports) = self.answered(&run) {
                missed.push(ProcessEvent::Launched { run, pid, at, enforced: enforced.clone(), ports });
            }
            // This may be a duplicate. If so, the acknowledgement was lost, and this event makes the node resend it.
            missed.extend(ended.map(|ended| ProcessEvent::Exited { run, ended }));
        }
        missed
    }

    /// Starts using a new connection, and queues the requests that may have been lost. Returns the keeper's table.
    fn open(&mut self, connected: Connected) -> Vec<Kept> {
        let is_current = connected.is_current();
        let Connected { link, version, kept, .. } = connected;
        for kept in kept.iter().filter(|kept| !is_current && !kept.is_starting) {
            root::keep_layer(self.place.dir.path(), &kept.plan);
        }
        (self.version, self.pid, self.state) = (version, link.get_ref().peer(), State::Open(link));
        self.watchdog = self.pid.and_then(Watchdog::of);
        // A client that loses its command requests it again.
        self.sessions.broke();
        self.pending.retain(|_, plan| !plan.is_handed());
        let stage = |kept: &Kept| match kept.ended {
            Some(_) => Stage::Ended,
            None if kept.is_starting => Stage::Inherited(kept.plan.ports.clone()),
            None => Stage::Running,
        };
        self.runs = kept.iter().map(|kept| (kept.plan.run, stage(kept))).collect();
        let kills = std::mem::take(&mut self.kills).into_iter();
        self.kills = kills.filter(|run| self.is_running(run) || self.pending.contains_key(run)).collect();

        // All other requests are derived from state, here or by the router.
        self.outbox.retain(|(request, _)| {
            matches!(
                request,
                Request::Signal { .. }
                    | Request::Acknowledge { .. }
                    | Request::Extend { .. }
                    | Request::Resize { .. }
                    | Request::EndInput { .. }
                    | Request::Names { .. }
            )
        });
        let listening = self.listening.iter().map(|services| Request::KeepSockets { services: services.clone() });
        let plans = self.pending.values().cloned().map(request_of);
        let kills = self.kills.iter().map(|run| Request::Kill { run: *run });
        let again = listening.chain(plans).chain(kills).chain(self.shutdown.map(shutdown_request));
        let again = again.map(|request| (request, Vec::new())).collect();
        self.send_first(again);
        kept
    }
}

fn shutdown_request(grace_max: Duration) -> Request {
    Request::Shutdown { grace_ms: u64::try_from(grace_max.as_millis()).unwrap_or(u64::MAX) }
}

/// Decrypts the secrets of a plan that needs their values.
fn decrypt(plan: &mut LaunchPlan, vault: &Vault) -> Result<(), ShellError> {
    if !plan.needs_values() {
        return Ok(());
    }
    for secret in &mut plan.secrets {
        let name = secret.name.as_str();
        let value = vault.open(name, secret.version, &std::mem::take(&mut secret.sealed));
        secret.value = Some(value.map_err(|error| permanent!("cannot read {}: {error}", reason::secret(name)))?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::unix::AsyncFd;

    use super::*;
    use crate::keeper::dir::KeeperDir;
    use crate::keeper::message::VERSION_NEWEST;
    use crate::keeper::socket;

    /// A connection whose keeper has reported a failure of `run`, and has then closed its socket with a request unread.
    fn reset_after_event(run: RunId) -> Connection {
        let dir = tempfile::tempdir().unwrap();
        let listener = socket::listen(dir.path()).unwrap();
        let node = socket::connect(dir.path()).unwrap();
        let keeper = socket::accept(&listener).unwrap().unwrap();
        node.send(&Request::List).unwrap();
        keeper.send(&Event::LaunchFailed { run, error: "no".to_owned() }).unwrap();
        drop(keeper);
        // SAFETY: the socket owns its file descriptor and always returns the same one.
        let link = unsafe { AsyncFd::register(node) }.ok().unwrap();
        let place = Place { data_dir: dir.path().into(), dir: KeeperDir::new(dir.path(), 0), exe: "/none".into() };
        let connected = Connected { link, version: VERSION_NEWEST, release: None, kept: Vec::new() };
        Connection::new(place, connected, Arc::new(Vault::generate())).0
    }

    #[tokio::test]
    async fn a_reset_does_not_hide_the_last_events_of_a_keeper() {
        let run = RunId([1; 16]);
        // With a request to send, `select!` decides at random whether sending or receiving meets the reset.
        for has_request in [false].into_iter().chain([true; 32]) {
            let mut connection = reset_after_event(run);
            if has_request {
                connection.send(Request::List);
            }
            let events = connection.exchange().await.unwrap();
            assert_eq!(events, Some(vec![ProcessEvent::LaunchFailed { run, error: "no".to_owned() }]));
            assert_eq!(connection.exchange().await.unwrap_err().kind(), ErrorKind::UnexpectedEof);
        }
    }
}
