//! Checks the paths of this proxy, and knows whether a load balancer should use it. Shell.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::select_ok;
use narun_core::ids::ServiceName;
use narun_core::paths::{CHECK_INTERVAL, Check, PathWatch, Paths, RouteKey, RunPort, checked_ports};
use narun_core::traffic::{Action, Route, Table, Withdrawal};
use narun_sys::cause::why;
use narun_sys::inet::probe_unnoticed;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::rules::health::{self, Balancers};
use crate::shared::Shared;
use crate::statistics;
use crate::tunnel::Tunnels;

/// The time for a probe. It covers one retransmitted SYN, and ends before the next check.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The number of concurrent probes. Each must be closed within milliseconds, or the program sees a connection.
const PROBES_MAX: usize = 64;

/// How often the findings are renewed while the node waits for them to stop.
const STOPPING_INTERVAL: Duration = Duration::from_millis(50);

/// Any thread that serves connections responds to this, and does not log it. On the port for TLS, it sends an alert.
const OWN_REQUEST: &[u8] = b"OPTIONS * HTTP/1.0\r\n\r\n";

/// The parts of the proxy's status that the checks provide.
#[derive(Clone, PartialEq, Eq, Default)]
pub(crate) struct Findings {
    pub(crate) paths: Paths,
    pub(crate) is_balanced: bool,
    pub(crate) unfinished: Option<BTreeSet<ServiceName>>,
}

#[derive(Default)]
pub(crate) struct Checks {
    pub(crate) findings: watch::Sender<Findings>,
    balancers: Mutex<Balancers>,
}

impl Checks {
    /// Responds to a request for the health path. Returns why the check fails, if it does.
    pub(crate) fn health(&self, shared: &Shared, table: &Table, peer: IpAddr) -> Option<&'static str> {
        let is_stranded = !self.findings.borrow().paths.stranded.is_empty();
        let failure = health::failure(table.withdrawal, shared.has_node(), is_stranded);
        self.balancers.lock().checked(peer, failure.is_some(), Instant::now());
        failure
    }
}

/// Checks the paths until the proxy exits. `listeners` are the addresses of its ingress ports.
pub(crate) async fn run(shared: Arc<Shared>, tunnels: Arc<Tunnels>, listeners: Vec<SocketAddr>) {
    let watch = Mutex::new(PathWatch::default());
    let renew = || {
        let table = &shared.snapshot().table;
        let findings = Findings {
            paths: watch.lock().paths(table, |node| tunnels.is_heard(node)),
            is_balanced: shared.checks.balancers.lock().any_unaware(Instant::now()),
            unfinished: (table.withdrawal == Some(Withdrawal::Closing)).then(|| shared.runs.awaited_remotely()),
        };
        shared.checks.findings.send_if_modified(|known| std::mem::replace(known, findings.clone()) != findings);
        matches!(table.withdrawal, Some(Withdrawal::Stopping | Withdrawal::Closing))
    };
    let periodic = async {
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let snapshot = shared.snapshot();
            let (closed, listener, unusable) = tokio::join!(
                closed_ports(&snapshot.table),
                silent_listener(&listeners),
                unusable_routes(&shared, &snapshot.table)
            );
            let silent = snapshot.table.needed_peers().into_iter().filter(|node| !tunnels.is_heard(node));
            let silent = silent.map(|node| (node.clone(), tunnels.why_silent(node))).collect();
            let check =
                Check { silent, closed, listener, unusable, requests: statistics::take_outcomes(&snapshot.counters) };
            watch.lock().add(&snapshot.table, check, |node, it| tunnels.is_usable(node, &it.instance, it.run));
            renew();
        }
    };
    let on_changes = async {
        let (mut snapshots, mut peers) = (shared.snapshots(), tunnels.changes());
        loop {
            let is_stopping = renew();
            tokio::select! {
                Ok(()) = snapshots.changed() => {}
                Ok(()) = peers.changed() => {}
                () = sleep(STOPPING_INTERVAL), if is_stopping => {}
            }
        }
    };
    tokio::join!(periodic, on_changes);
}

async fn closed_ports(table: &Table) -> BTreeMap<RunPort, String> {
    let probe = |(port, address): (RunPort, SocketAddr)| async move {
        let error = within_timeout(probe_unnoticed(address)).await.err()?;
        // A proxy without a free file descriptor has learned nothing about the port.
        let is_own = matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE));
        (!is_own).then(|| (port, format!("{address}: {}", why(&error))))
    };
    let ports: Vec<_> = checked_ports(table).collect();
    futures::stream::iter(ports).map(probe).buffer_unordered(PROBES_MAX).filter_map(std::future::ready).collect().await
}

async fn unusable_routes(shared: &Shared, table: &Table) -> BTreeMap<RouteKey, String> {
    let mut checks = Vec::new();
    for route in table
        .routes
        .iter()
        .filter(|route| route.options.basic_auth.is_some() || !matches!(route.action, Action::Forward { .. }))
    {
        checks.push(trouble_of(shared, route));
    }
    futures::stream::iter(checks).buffer_unordered(PROBES_MAX).filter_map(std::future::ready).collect().await
}

async fn trouble_of(shared: &Shared, route: &Route) -> Option<(RouteKey, String)> {
    let of_target = match &route.action {
        Action::Files(files) => shared.bundles.trouble(files).await,
        Action::Upstream { server, .. } => {
            let probe = async {
                let addresses = lookup_host((server.host.as_str(), server.port)).await?;
                let probes: Vec<_> = addresses.map(|address| Box::pin(probe_unnoticed(address))).collect();
                if probes.is_empty() { Err(io::ErrorKind::NotFound.into()) } else { select_ok(probes).await.map(drop) }
            };
            within_timeout(probe).await.err().map(|error| format!("{server} accepts no connections: {}", why(&error)))
        }
        _ => None,
    };
    let trouble =
        route.options.basic_auth.as_ref().and_then(|secret| shared.passwords.trouble(secret)).or(of_target)?;
    Some((RouteKey { service: route.service.clone()?, host: route.host.clone(), path: route.path.clone() }, trouble))
}

async fn silent_listener(listeners: &[SocketAddr]) -> Option<String> {
    for listener in listeners {
        let ip = Some(listener.ip()).filter(|ip| !ip.is_unspecified()).unwrap_or(Ipv4Addr::LOCALHOST.into());
        let exchange = async {
            let mut stream = TcpStream::connect((ip, listener.port())).await?;
            // A reset is a response too: the connection was above the limit, or was not TLS.
            let _ = stream.write_all(OWN_REQUEST).await;
            let _ = stream.read(&mut [0; 256]).await;
            Ok(())
        };
        if let Err(error) = within_timeout(exchange).await {
            return Some(format!("{listener}: {}", why(&error)));
        }
    }
    None
}

async fn within_timeout(probe: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    timeout(PROBE_TIMEOUT, probe).await?
}
