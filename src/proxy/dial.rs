//! Finds a backend for a request or a connection, waits while there is none, and connects to it. Shell.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use narun_core::ids::{InstanceId, ServiceName};
use narun_core::traffic::{FailureCause, Place, Port};
use narun_sys::cause::why;
use tokio::net::TcpStream;

use crate::rules::balance::{Candidate, Choice};
use crate::rules::options::{Affinity, affinity_of};
use crate::rules::retry::{Attempts, Outcome};
use crate::runs::{Lease, Run, Usage};
use crate::shared::{Shared, Snapshot};
use crate::stream::Stream;
use crate::tunnel::{OpenError, TunnelTarget, Tunnels};

/// A local connection takes microseconds unless the backlog is full. This allows for one retransmitted SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How often an open request to another node checks whether it should move. Most requests end sooner.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The limit of waiting requests and connections: two seconds' worth at 5,000 requests a second.
const HELD_MAX: usize = 10_000;

/// Why no backend served a request or a connection.
#[derive(Clone, Debug)]
pub(crate) struct Failed {
    pub(crate) cause: FailureCause,
    pub(crate) instance: Option<InstanceId>,
    pub(crate) detail: String,
}

impl Failed {
    pub(crate) fn new(cause: FailureCause, detail: impl Into<String>) -> Self {
        Self { cause, instance: None, detail: detail.into() }
    }

    pub(crate) fn at(self, run: &Run) -> Self {
        Self { instance: Some(run.instance.clone()), ..self }
    }
}

/// Connects to any backend of a service, for a TCP connection. Keep the lease until the connection ends. With
/// `takes_starting`, a run that is not ready yet gets the connection if no run is.
pub(crate) async fn connect(
    shared: &Shared,
    tunnels: &Tunnels,
    service: &ServiceName,
    port: &Port,
    takes_starting: bool,
) -> Result<(Lease, Stream), Failed> {
    let mut search =
        Search { takes_starting, ..Search::new(shared, tunnels, service, port, Usage::Connection, Instant::now()) };
    loop {
        let lease = search.next().await?;
        match open(tunnels, &lease, port, false).await {
            Ok(stream) => return Ok((lease, stream)),
            Err(failed) => search.retry(&lease, Outcome::Unsent, failed)?,
        }
    }
}

/// Connects to the run of a lease, and ejects the run if that fails.
pub(crate) async fn open(tunnels: &Tunnels, lease: &Lease, port: &Port, is_http: bool) -> Result<Stream, Failed> {
    let run = &lease.run;
    let opened = match (&run.node, lease.address) {
        (Some(node), _) => {
            let target = TunnelTarget { instance: run.instance.clone(), run: run.id, port: port.clone(), is_http };
            Box::pin(tunnels.open(node, target)).await.map(Stream::new).map_err(|error| match error {
                OpenError::Refused(detail) => Failed::new(FailureCause::Refused, detail),
                OpenError::Unreachable(detail) => Failed::new(FailureCause::Unreachable, detail),
            })
        }
        (None, Some(address)) => open_local(address).await.map(Stream::tcp),
        (None, None) => unreachable!("the lease of the local run {} has no address", run.id),
    };
    opened.map_err(|failed| {
        run.eject(port);
        failed.at(run)
    })
}

pub(crate) async fn open_local(address: SocketAddr) -> Result<TcpStream, Failed> {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    (connected.unwrap_or_else(|elapsed| Err(elapsed.into())))
        .and_then(|stream| stream.set_nodelay(true).map(|()| stream))
        .map_err(|error| Failed::new(FailureCause::Refused, format!("cannot connect to {address}: {}", why(&error))))
}

/// Whether a run may get new requests, apart from ejections.
pub(crate) fn is_usable(tunnels: &Tunnels, run: &Run) -> bool {
    run.is_serving() && run.node.as_ref().is_none_or(|node| tunnels.is_usable(node, &run.instance, run.id))
}

/// The attempts of one request or connection.
pub(crate) struct Search<'a> {
    shared: &'a Shared,
    tunnels: &'a Tunnels,
    service: &'a ServiceName,
    port: &'a Port,
    usage: Usage,
    started: Instant,
    pub(crate) affinity: Option<Affinity>,
    takes_starting: bool,
    attempts: Attempts,
    last_failure: Option<Box<(Arc<Run>, Failed)>>,
}

/// Why a table has no backend to offer.
#[derive(Default)]
struct Unavailable {
    /// The end of the first ejection.
    until: Option<Instant>,
    /// One of the ready runs that were passed over, and why.
    example: Option<(Arc<Run>, Obstacle)>,
    /// Whether a ready run is on a node that has only just become silent.
    may_return: bool,
}

#[derive(Clone, Copy)]
enum Obstacle {
    MissingPort,
    Silent,
    Ejected,
}

impl<'a> Search<'a> {
    pub(crate) fn new(
        shared: &'a Shared,
        tunnels: &'a Tunnels,
        service: &'a ServiceName,
        port: &'a Port,
        usage: Usage,
        started: Instant,
    ) -> Self {
        Self {
            shared,
            tunnels,
            service,
            port,
            usage,
            started,
            affinity: None,
            takes_starting: false,
            attempts: Attempts::default(),
            last_failure: None,
        }
    }

    /// Chooses a backend, and waits for one until the service's `holdSeconds` have passed. It also waits for the end of
    /// a short outage of the network, as TCP would.
    pub(crate) async fn next(&mut self) -> Result<Lease, Failed> {
        let now = if self.last_failure.is_some() { Instant::now() } else { self.started };
        if let Ok(lease) = self.choose(&self.shared.snapshot(), now) {
            return Ok(lease);
        }
        Box::pin(self.hold()).await
    }

    /// Records a failed attempt. Returns the failure if there may be no other attempt.
    pub(crate) fn retry(&mut self, lease: &Lease, outcome: Outcome, failed: Failed) -> Result<(), Failed> {
        if !self.attempts.may_retry(outcome, Instant::now() >= self.deadline(&self.shared.snapshot())) {
            return Err(failed);
        }
        self.last_failure = Some(Box::new((lease.run.clone(), failed)));
        Ok(())
    }

    /// Waits until the node of a remote run has stalled, and another run could take its request.
    pub(crate) async fn better_than(&self, run: &Run) {
        let Some(node) = &run.node else { return std::future::pending().await };
        loop {
            tokio::time::sleep(STALL_CHECK_INTERVAL).await;
            if self.tunnels.is_stalled(node) && self.choose(&self.shared.snapshot(), Instant::now()).is_ok() {
                return;
            }
        }
    }

    fn deadline(&self, snapshot: &Snapshot) -> Instant {
        let seconds = snapshot.table.services.get(self.service).map_or(0, |upstream| upstream.hold_seconds);
        self.started + Duration::from_secs(seconds.into())
    }

    async fn hold(&mut self) -> Result<Lease, Failed> {
        let _held = Held::new(&self.shared.held)?;
        let (mut snapshots, mut peers) = (self.shared.snapshots(), self.tunnels.changes());
        loop {
            peers.mark_unchanged();
            let (snapshot, now) = (snapshots.borrow_and_update().clone(), Instant::now());
            let unavailable = match self.choose(&snapshot, now) {
                Ok(lease) => return Ok(lease),
                Err(unavailable) => unavailable,
            };
            let deadline = self.deadline(&snapshot);
            drop(snapshot);
            let is_late = now >= deadline;
            if is_late && !(unavailable.may_return && deadline > self.started) {
                return Err(self.explain(unavailable));
            }
            let wake = unavailable.until.into_iter().chain((!is_late).then_some(deadline)).min();
            tokio::select! {
                Ok(()) = snapshots.changed() => {}
                Ok(()) = peers.changed() => {}
                () = tokio::time::sleep_until(wake.unwrap_or(now).into()), if wake.is_some() => {}
            }
        }
    }

    fn choose(&self, snapshot: &Snapshot, now: Instant) -> Result<Lease, Unavailable> {
        let mut choice = Choice::new(snapshot.next_turn(self.service));
        let mut unavailable = Unavailable::default();
        let takes_starting = self.takes_starting && !snapshot.backends(self.service).any(|(it, _)| it.is_ready());
        let offered = snapshot.backends(self.service).filter(|(it, _)| takes_starting || !it.is_starting);
        for (backend, run) in offered.filter(|(_, run)| run.is_serving()) {
            let address = match &backend.place {
                Place::Local(ports) => ports.address(self.port),
                Place::Remote(_) => None,
            };
            let obstacle = if run.node.is_none() && address.is_none() {
                Obstacle::MissingPort
            } else if !is_usable(self.tunnels, run) {
                unavailable.may_return |= run.node.as_ref().is_some_and(|node| self.tunnels.may_return(node));
                Obstacle::Silent
            } else if let Some(until) = run.ejected_until(self.port, now) {
                unavailable.until = Some(unavailable.until.map_or(until, |first| first.min(until)));
                Obstacle::Ejected
            } else {
                let has_failed = self.last_failure.as_ref().is_some_and(|last| Arc::ptr_eq(&last.0, run));
                let is_requested = self.affinity.is_some_and(|affinity| affinity == affinity_of(run.id));
                choice.offer(
                    Candidate { is_local: run.node.is_none(), load: run.load(), has_failed, is_requested },
                    (run, address),
                );
                continue;
            };
            unavailable.example.get_or_insert_with(|| (run.clone(), obstacle));
        }
        choice.best().and_then(|(run, address)| Lease::new(run, address, self.usage)).ok_or(unavailable)
    }

    fn explain(&mut self, unavailable: Unavailable) -> Failed {
        let Some((run, obstacle)) = unavailable.example else {
            return Failed::new(FailureCause::NoInstance, "no instance is ready");
        };
        let (cause, detail) = match (obstacle, self.last_failure.take()) {
            (Obstacle::Ejected, Some(last)) => return last.1,
            (Obstacle::Ejected, None) => (FailureCause::Refused, "a recent connection to the instance failed"),
            (Obstacle::MissingPort, _) => (FailureCause::Refused, "the instance does not have the port"),
            (Obstacle::Silent, _) => {
                let failure = run.node.as_ref().and_then(|node| self.tunnels.failure(node));
                let detail = failure.as_deref().unwrap_or("the proxy of the instance's node is silent, or withdrew it");
                return Failed::new(FailureCause::Unreachable, detail).at(&run);
            }
        };
        Failed::new(cause, detail).at(&run)
    }
}

/// Counts a waiting request until it is dropped.
struct Held<'a>(&'a AtomicUsize);

impl<'a> Held<'a> {
    fn new(count: &'a AtomicUsize) -> Result<Self, Failed> {
        let held = Self(count);
        if count.fetch_add(1, Ordering::Relaxed) >= HELD_MAX {
            return Err(Failed::new(FailureCause::Overloaded, format!("{HELD_MAX} requests are already waiting")));
        }
        Ok(held)
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
