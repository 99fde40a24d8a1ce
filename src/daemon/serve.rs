//! Starts the API, the servers for other nodes and the background tasks. Wiring.

use std::io;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::JoinHandle;

use narun_api::ApiState;
use narun_api::backends::{Journal, OwnIdentity, StopSender};
use narun_api::server::https::HttpsListener;
use narun_api::server::peer::SocketListener;
use narun_blobs::exchange::Exchange;
use narun_blobs::shell::BlobShell;
use narun_exec::logs::growth::Growth;
use narun_gossip::transport::Protocol;
use narun_ledger::raft::streams;
use narun_node::audit::AuditLog;
use narun_node::backup::Original;
use narun_node::clock::SystemClock;
use narun_node::host_watch::HostWatch;
use narun_node::ledger_shell::watch as watch_ledger;
use narun_node::logs::copies::Copies;
use narun_node::logs::disk::DiskLogs;
use narun_node::logs::gather::Gather;
use narun_node::logs::serve::LogServer;
use narun_node::proxy_shell::ProxyShell;
use narun_node::sessions::serve::SessionServer;
use narun_node::shells::Clock;
use narun_node::stores::Stores;
use narun_node::usage::KnownUsage;
use narun_node::usage::disk::DiskUse;
use narun_node::usage::gather::UsageGather;
use narun_node::usage::past::Past;
use narun_node::usage::serve::UsageServer;
use narun_node::{alerts, peers};
use narun_secrets::vault::Vault;

use crate::address::Place;
use crate::open::{Listeners, Parts, Running};
use crate::run::Context;
use crate::{adapters, blob_backend, dns, http};

/// What the API and the tasks take over from the startup.
pub(crate) struct Served {
    pub(crate) socket: SocketListener,
    pub(crate) listeners: Listeners,
    pub(crate) vault: Arc<Vault>,
    pub(crate) identity: Arc<OwnIdentity>,
    pub(crate) backup: Original,
    pub(crate) stop: StopSender,
    pub(crate) exchange: Arc<Exchange>,
    pub(crate) shell: BlobShell,
    pub(crate) place: Place,
    pub(crate) host: HostWatch,
    pub(crate) proxy: ProxyShell,
}

/// The running API.
pub(crate) struct Api {
    pub(crate) task: JoinHandle<io::Result<()>>,
    /// The API stops when this sender is dropped.
    pub(crate) ends: watch::Sender<()>,
    pub(crate) log_copies: Copies,
}

/// Starts the API, and adds all other servers and tasks to `running`.
pub(crate) fn serve(cx: Context<'_>, parts: &Parts, running: &mut Running, served: Served) -> Api {
    let Served { socket, listeners, vault, identity, backup, stop, exchange, shell, place, host, proxy } = served;
    let Context { me, name, cluster, layout, transport, inputs, .. } = cx;
    let Parts { keeper, ledger, .. } = parts;
    let Running { node, tasks, .. } = running;
    let logs = Arc::new(DiskLogs::new(layout.clone()));
    let members = Arc::new(transport.clone());
    let log_copies = Copies::new(node.views(), layout.clone(), members.clone());
    let gather = Gather::new(node.clone(), logs.clone(), members.clone(), log_copies.clone());
    let meter = narun_node::usage::host::HostMeter::new(layout.root().to_owned());
    let known = KnownUsage { disk: DiskUse::new(layout.clone()), past: Past::default(), host: meter.clone(), proxy };
    let growth = Growth::start();
    let sessions = Arc::new(SessionServer::new(node.clone(), keeper.clone(), layout.clone(), growth.clone()));
    let journal = Journal::at(&layout.journal(), growth);
    let audit = AuditLog::new(&layout.journal(), node.clone());
    let stores = Arc::new(Stores { node: node.clone(), shell, transport: transport.clone() });
    let snapshots =
        narun_node::snapshots::Reader { node: node.clone(), vault: vault.clone(), exchange: exchange.clone() };
    let volumes = narun_node::volume_copy::VolumeCopies::new(me, layout.clone(), transport.clone());
    tasks.spawn(volumes.clone().serve());
    let state = ApiState {
        volumes,
        access: Default::default(),
        vault,
        node: node.clone(),
        blobs: Arc::new(blob_backend::Blobs { stores: stores.clone(), arriving: Default::default() }),
        backup: Arc::new(backup),
        snapshots: Arc::new(snapshots),
        logs: Arc::new(gather),
        usage: Arc::new(UsageGather::new(node.clone(), members, known.clone())),
        ledger: Arc::new(ledger.clone()),
        network: Arc::new(transport.clone()),
        sessions: Arc::new(adapters::SessionStreams { me, server: sessions.clone(), transport: transport.clone() }),
        audit: audit.clone(),
        identity,
        journal,
        features: Default::default(),
        page: listeners.https.as_ref().and_then(http::page_url),
        stop,
    };
    let journal = narun_api::monitoring::events::journal::run(state.clone());
    let statuses = narun_api::workflows::statuses::run(state.clone());
    tasks.spawn(narun_api::monitoring::telemetry::run(state.clone(), layout.clone(), host.problems()));
    let api = start_api(state, socket, listeners.https, log_copies.clone());
    tasks.spawn(statuses);
    tasks.spawn(journal);
    tasks.spawn(audit.clone().report_entries());
    tasks.spawn(audit.clone().fetch_missing(transport.clone()));
    tasks.spawn(peers::serve(transport.clone(), Protocol::Audit, Arc::new(audit), AuditLog::answer));
    tasks.spawn(adapters::serve_joiners(transport.clone(), cluster, node.clone()));
    if let Some(socket) = listeners.dns {
        tasks.spawn(dns::serve(socket, node.clone()));
    }
    tasks.spawn(crate::settings::run(node.clone(), exchange.clone(), layout.clone()));
    tasks.spawn(crate::settings::watch_default_user(node.clone(), host.problems().slot()));
    tasks.spawn(meter.run());
    tasks.spawn(exchange.tidy());
    tasks.spawn(peers::serve(transport.clone(), Protocol::Stores, stores, Stores::answer));
    let logs = Arc::new(LogServer::new(logs, log_copies.clone(), name.clone()));
    tasks.spawn(peers::serve(
        transport.clone(),
        Protocol::Logs,
        logs,
        |it, stream| async move { it.serve(stream).await },
    ));
    tasks.spawn(log_copies.run(host.problems()));
    let usage = Arc::new(UsageServer::new(node.clone(), known.clone()));
    tasks.spawn(peers::serve(
        transport.clone(),
        Protocol::Usage,
        usage,
        |it, stream| async move { it.serve(stream).await },
    ));
    tasks.spawn(known.past.run(node.clone()));
    for protocol in [Protocol::Sessions, Protocol::Forward] {
        tasks.spawn(peers::serve(transport.clone(), protocol, sessions.clone(), |it, stream| async move {
            it.serve(stream).await
        }));
    }
    tasks.spawn(streams::serve(transport.clone(), ledger.clone()));
    tasks.spawn(watch_ledger(me, ledger.clone(), inputs.clone()));
    tasks.spawn(place.follow(transport.clone(), inputs.clone()));
    tasks.spawn(host.run(inputs.clone()));
    tasks.spawn(alerts::tell(node.clone(), || SystemClock.now().mono));
    api
}

/// Serves the API on the local socket and, if it is enabled, over HTTPS.
fn start_api(state: ApiState, socket: SocketListener, https: Option<HttpsListener>, log_copies: Copies) -> Api {
    let (ends, mut socket_ended) = watch::channel(());
    let mut https_ended = socket_ended.clone();
    let task = tokio::spawn(async move {
        let by_https = async {
            if let Some(https) = https {
                narun_api::server::https::serve(https, state.clone(), async { drop(https_ended.changed().await) })
                    .await;
            }
        };
        let by_socket = narun_api::serve(socket, state.clone(), async move { drop(socket_ended.changed().await) });
        tokio::join!(by_socket, by_https).0
    });
    Api { task, ends, log_copies }
}
