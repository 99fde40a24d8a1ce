//! Opens the parts of a node and starts its engine. Wiring; `run` calls these functions in order.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{io, thread};

use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};

use narun_api::backends::OwnIdentity;
use narun_api::server::https::HttpsListener;
use narun_api::server::peer::SocketListener;
use narun_blobs::exchange::Exchange;
use narun_blobs::shell::BlobShell;
use narun_blobs::store::BlobStore;
use narun_core::platform::Platform;
use narun_core::secret_value::SecretValue;
use narun_crdt::admission::Welcome;
use narun_crdt::trust::Gone;
use narun_engine::input::Input;
use narun_engine::view::View;
use narun_engine::{Engine, EngineConfig, MEMBERS_MAX, Stored};
use narun_exec::keeper::client::KeeperClient;
use narun_exec::own_file::OwnFile;
use narun_gossip::transport::Displaced;
use narun_identity::Identity;
use narun_ledger::raft::Ledger;
use narun_ledger::raft::store::Store as LedgerStore;
use narun_ledger::raft::streams::Streams;
use narun_node::backup::Original;
use narun_node::clock::SystemClock;
use narun_node::handle::{COMMANDS_MAX, NodeHandle};
use narun_node::host_files::HostFiles;
use narun_node::host_watch::HostWatch;
use narun_node::ledger_shell::Questions;
use narun_node::own_log::OwnLog;
use narun_node::proxy_shell::{ProxyLinks, ProxyShell};
use narun_node::runtime::{self, Channels, World};
use narun_node::shells::{Clock, DiskError};
use narun_node::store::Store;
use narun_node::{host, recovery_guard};
use narun_secrets::vault::Vault;
use narun_sys::socket;

use crate::address::{self, Place};
use crate::duplicate_key::{self, DuplicateKey, Held};
use crate::ledger::{self, Agreement};
use crate::run::Context;
use crate::{RunError, adapters, dns, http, random};

/// The optional listeners.
pub(crate) struct Listeners {
    pub(crate) https: Option<HttpsListener>,
    pub(crate) dns: Option<dns::Listener>,
}

impl Listeners {
    pub(crate) async fn bind(cx: Context<'_>) -> Result<Self, RunError> {
        let dns = match cx.kept.dns {
            Some(address) => Some(dns::Listener::bind(address).map_err(|cause| RunError::Dns { address, cause })?),
            None => None,
        };
        let https = http::open(cx).await?;
        Ok(Self { https, dns })
    }
}

/// Settles a pending recovery of the ledger, and opens its database.
pub(crate) async fn ledger_store(
    cx: Context<'_>,
    identity: &Identity,
    store: &Store,
    stored: &Stored,
) -> Result<LedgerStore, RunError> {
    let settled = recovery_guard::settle_recovery(cx.layout, identity, stored).await;
    settled.map_err(|cause| RunError::DataDir { dir: cx.layout.root().to_owned(), cause })?;
    ledger::open(cx.layout, store, stored)
}

pub(crate) fn engine_config(
    cx: Context<'_>,
    identity: &OwnIdentity,
    welcome: Option<Welcome>,
    place: &Place,
    vault: &Vault,
    listeners: &Listeners,
    proxy_seed: &SecretValue,
) -> EngineConfig {
    let capacity = host::capacity();
    let proxy_key = Identity::from_seed(proxy_seed).expect("a derived seed has the right length").key();
    let api = listeners.https.as_ref().and_then(|https| https.listener.local_addr().ok());
    EngineConfig {
        signatures: identity.signatures.clone(),
        founding: identity.founding.clone(),
        welcome,
        name: cx.name.clone(),
        addresses: place.told(),
        platform: own_platform(),
        labels: cx.kept.labels.clone(),
        capacity: capacity.clone(),
        host_zones: host::zones(),
        data_dir: cx.layout.root().to_owned(),
        recipient: vault.recipient().to_owned(),
        user: address::own_user(),
        slots: cx.kept.slots(capacity.cores),
        store_max: cx.kept.limits.store_max(),
        http: api.and_then(|bound| place.http_for_others(bound)),
        proxy: cx.kept.proxy.settings(proxy_key.0, place.listen_ip(), api),
        members_max: MEMBERS_MAX,
        refuses_root: false,
        token_users: Default::default(),
        omits_watchdog_pid: false,
    }
}

/// This host's platform, with the names that images use.
fn own_platform() -> Platform {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    Platform::new(std::env::consts::OS, arch)
}

/// Restores the engine, and frees the rows that it was restored from.
pub(crate) fn restore_engine(store: &Store, stored: Stored, config: EngineConfig) -> Result<Engine, RunError> {
    let seed = u64::from_le_bytes(random()?);
    Engine::restore(&stored, config, seed, SystemClock.now()).map_err(|error| store.damaged(error).into())
}

/// Locks the node's key on this host if the node is alone. In a larger cluster, the other members detect a duplicate.
pub(crate) async fn hold_key(cx: Context<'_>, is_alone: bool) -> Result<Option<Held>, RunError> {
    if !is_alone {
        return Ok(None);
    }
    match duplicate_key::hold(duplicate_key::folder().as_deref(), &cx.me).await {
        Ok(held) => Ok(Some(held)),
        Err(DuplicateKey) => {
            let displaced = Displaced { by: cx.me, addresses: Vec::new() };
            Err(RunError::Copy { dir: cx.layout.root().to_owned(), displaced })
        }
    }
}

/// The parts that start before the engine and stop after it.
pub(crate) struct Parts {
    /// The file of the API socket.
    pub(crate) own_socket: io::Result<OwnFile>,
    pub(crate) keeper_task: JoinHandle<()>,
    pub(crate) keeper: KeeperClient,
    pub(crate) ledger: Ledger,
    pub(crate) agreement: Agreement,
}

/// The [`Parts`], and what the engine and the API take over.
pub(crate) struct Opened {
    pub(crate) socket: SocketListener,
    pub(crate) backup: Original,
    pub(crate) blobs: BlobStore,
    pub(crate) streams: Arc<Streams>,
    pub(crate) parts: Parts,
}

/// Starts the ledger, opens the blob store, connects to the keeper and binds the API socket.
pub(crate) async fn parts(
    cx: Context<'_>,
    store: &Store,
    ledger_store: LedgerStore,
    founds: bool,
    vault: &Arc<Vault>,
    api_socket: &Path,
) -> Result<Opened, RunError> {
    let readers = (store.reader(), ledger_store.reader());
    let streams = Arc::new(Streams::new(cx.transport.clone()));
    let agreement = Agreement::start(cx.me, ledger_store, streams.clone(), founds).await?;
    let ledger = agreement.ledger();
    let blobs = BlobStore::open(cx.layout).await?;
    blobs.take_in(&cx.layout.binaries()).await;
    let backup = Original { layout: cx.layout.clone(), catalog: readers.0, ledger: readers.1, blobs: blobs.clone() };
    let exe = std::env::current_exe().map_err(RunError::OwnProgram)?;
    let (keeper, keeper_task) =
        KeeperClient::connect_or_start(cx.layout, exe, vault.clone(), cx.inputs.clone()).await?;
    let socket = SocketListener::new(socket::bind(api_socket)?, keeper.keepers())
        .with_steps(socket::bind_for_all(&cx.layout.step_socket())?);
    let parts = Parts { own_socket: OwnFile::at(api_socket), keeper_task, keeper, ledger, agreement };
    Ok(Opened { socket, backup, blobs, streams, parts })
}

/// The engine's loop and the tasks around it.
pub(crate) struct Running {
    pub(crate) engine_loop: JoinHandle<Result<Option<Gone>, DiskError>>,
    pub(crate) tasks: JoinSet<()>,
    /// The thread that writes the database.
    pub(crate) writer_thread: thread::JoinHandle<()>,
    pub(crate) node: NodeHandle,
}

/// The [`Running`] engine, and what the servers take over.
pub(crate) struct Started {
    pub(crate) shell: BlobShell,
    pub(crate) exchange: Arc<Exchange>,
    pub(crate) host: HostWatch,
    pub(crate) proxy: ProxyShell,
    pub(crate) running: Running,
}

/// What the engine's loop and its shells own.
pub(crate) struct Core {
    pub(crate) engine: Engine,
    pub(crate) upgrades: crate::binary::UpgradeTasks,
    pub(crate) inputs: mpsc::Receiver<Input>,
    pub(crate) store: Store,
    pub(crate) blobs: BlobStore,
    pub(crate) streams: Arc<Streams>,
    pub(crate) proxy_seed: SecretValue,
    pub(crate) api_socket: PathBuf,
}

/// Starts the engine's loop with its shells, and waits for the first view.
pub(crate) async fn start_engine(
    cx: Context<'_>,
    parts: &Parts,
    core: Core,
    vault: &Arc<Vault>,
    log: OwnLog,
) -> Result<Started, RunError> {
    let Core { engine, upgrades, inputs, store, blobs, streams, proxy_seed, api_socket } = core;
    let (commands, commands_taken) = mpsc::channel(COMMANDS_MAX);
    let (show, view) = watch::channel(Arc::new(View::default()));
    let node = NodeHandle::new(commands, view);
    let (writer, writer_thread) = store.run();
    let host = HostWatch::new(cx.layout, [writer.space(), parts.agreement.space()], log, parts.keeper.limitations());
    let exchange = Exchange::new(cx.transport.clone(), blobs, cx.kept.limits, cx.inputs.clone());
    let shell = BlobShell::new(exchange.clone());
    let mut tasks = JoinSet::new();
    // Serve blobs before the engine accepts members, or they would mistake this node for an older version.
    tasks.spawn(exchange.clone().serve());
    let proxy = ProxyShell::default();
    let world = World {
        network: adapters::Links {
            sender: cx.transport.network(),
            transport: cx.transport.clone(),
            cluster: cx.cluster,
            inputs: cx.inputs.clone(),
            streams,
        },
        disk: writer,
        upgrades: Box::new(upgrades),
        processes: parts.keeper.clone(),
        certificates: Box::new(crate::certificates::CertificateTasks {
            connections: Arc::default(),
            vault: vault.clone(),
            inputs: cx.inputs.clone(),
        }),
        notifier: Box::new(crate::notifier::NotifierTasks { vault: vault.clone(), inputs: cx.inputs.clone() }),
        proxies: ProxyLinks::new(proxy.clone(), vault.clone(), proxy_seed, cx.inputs.clone()),
        snapshots: Box::new(narun_node::snapshots::SnapshotShell::new(
            narun_node::snapshots::Reader { node: node.clone(), vault: vault.clone(), exchange: exchange.clone() },
            parts.keeper.clone(),
            cx.layout.clone(),
            cx.inputs.clone(),
        )),
        backups: Box::new(crate::backups::BackupTasks {
            node: node.clone(),
            vault: vault.clone(),
            client: narun_client::Client::new(api_socket, crate::backups::API_TIMEOUT),
            inputs: cx.inputs.clone(),
        }),
        staging: Box::new(narun_node::staging::StagingShell::new(
            cx.layout.clone(),
            narun_node::snapshots::Reader { node: node.clone(), vault: vault.clone(), exchange: exchange.clone() },
            cx.inputs.clone(),
        )),
        blobs: shell.clone(),
        files: HostFiles::new(cx.layout.clone(), cx.inputs.clone(), vault.clone()),
        ledger: Questions::new(parts.ledger.clone(), cx.inputs.clone()),
        clock: SystemClock,
    };
    let channels = Channels { inputs, commands: commands_taken, view: show };
    let engine_loop = tokio::spawn(runtime::run(engine, world, channels));
    shell.report_holding().await?;
    // Wait for the first view. An earlier request would see no nodes and no services.
    node.shows().await;
    Ok(Started { shell, exchange, host, proxy, running: Running { engine_loop, tasks, writer_thread, node } })
}
