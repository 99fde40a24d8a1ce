//! Assembles a node and runs it. Wiring.
//!
//! Startup order: lock the data directory, read the identity, open the database, bind the port, send the join request
//! (when joining), persist the new boot counter, restore the engine, and connect to the keeper. Then the loop runs and
//! the listeners start serving. A failure before the loop runs leaves everything unchanged.
//!
//! Tasks: the engine's loop (which owns the engine), the API, the join server, and the servers for blobs, logs and
//! usage. All tasks stop with the node, and the node stops when the loop exits.

mod adapters;
mod address;
mod blob_backend;
mod dns;
mod duplicate_key;
mod former;
mod http;
mod interfaces;
mod ledger;
mod marker_file;
mod modes;
mod options;
mod signals;
mod triggers;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::prctl;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use narun_api::ApiState;
use narun_api::access::AuditQueue;
use narun_api::access::identity::OwnIdentity;
use narun_api::backends::StopSender;
use narun_api::monitoring::events::Journal;
use narun_api::server::peer::SocketListener;
use narun_blobs::exchange::Exchange;
use narun_blobs::shell::BlobShell;
use narun_blobs::store::{BlobError, BlobStore};
use narun_core::ids::NodeName;
use narun_core::layout::Layout;
use narun_core::platform::Platform;
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_crdt::admission::{Founding, Role, Signatures, Welcome};
use narun_crdt::ticket::Ticket;
use narun_crdt::trust::{Gone, GoneCause};
use narun_engine::effect::Response;
use narun_engine::input::{Input, Request};
use narun_engine::view::View;
use narun_engine::{Engine, EngineConfig, MEMBERS_MAX, RestoreError, Stored, first_rows, next_boot};
use narun_exec::keeper::SHUTDOWN_GRACE_MAX;
use narun_exec::keeper::client::{ClientError, KeeperClient};
use narun_exec::logs::growth::Growth;
use narun_exec::own_file::OwnFile;
use narun_gossip::event::NetworkEvent;
use narun_gossip::join::{self, JoinError};
use narun_gossip::transport::{Displaced, Transport, TransportError};
use narun_identity::{Identity, IdentityError};
use narun_ledger::raft::Stopped;
use narun_ledger::raft::streams::{self, Streams};
use narun_node::backup::Original;
use narun_node::clock::SystemClock;
use narun_node::config::{JoinOptions, Origin, Ready, StartOptions};
use narun_node::handle::{COMMANDS_MAX, NodeHandle};
use narun_node::host_files::HostFiles;
use narun_node::host_watch::HostWatch;
use narun_node::ledger_shell::{Questions, watch as watch_ledger};
use narun_node::lock::{DataDirLock, LockError};
use narun_node::logs::disk::DiskLogs;
use narun_node::logs::gather::Gather;
use narun_node::runtime::{self, Channels, INPUTS_MAX, World};
use narun_node::sessions::serve::SessionServer;
use narun_node::shells::{Clock, DiskError};
use narun_node::store::{Store, StoreError};
use narun_node::stores::Stores;
use narun_node::usage::Known;
use narun_node::usage::disk::DiskUse;
use narun_node::usage::gather::UsageGather;
use narun_node::usage::past::Past;
use narun_node::{alerts, host, recovery_guard};
use narun_secrets::vault::{Vault, VaultError};
use narun_sys::cause::why;
use narun_sys::socket::{self, SocketError};

use address::Place;
use ledger::Agreement;
use options::Options;
pub use options::SLOTS_MIN;
use signals::{Ending, Signals};

/// The lifetime of the ticket that a new cluster's first node prints.
const FIRST_TICKET_TTL: Duration = Duration::from_secs(3600);

/// How many nodes that ticket admits: enough for the first handful of hosts.
const FIRST_TICKET_USES: u32 = 10;

/// How long pending responses and the database get to finish when the node stops.
const WIND_DOWN: Duration = Duration::from_secs(5);

/// How long a stopping node waits for other nodes to take over its instances. A start takes a second if the binary is
/// already present.
const TAKEN_OVER_WITHIN: Duration = Duration::from_secs(10);

/// Why a node could not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The data directory cannot be created or found.
    #[error("cannot use the data directory {dir}: {cause}")]
    DataDir { dir: std::path::PathBuf, cause: std::io::Error },
    /// The process cannot be made non-dumpable.
    #[error("cannot protect the node's memory from other processes: {0}")]
    Dumpable(nix::Error),
    /// Another node has locked the data directory.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The node's key cannot be read or created.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The node's key for secrets cannot be read or created.
    #[error(transparent)]
    Vault(#[from] VaultError),
    /// The database cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The database is missing, although the node has run before.
    #[error(
        "the database {0} is missing, although this node has a key\nrestore the file from a backup, or move the data directory away \
         and create a new cluster or join with a new ticket"
    )]
    DatabaseGone(std::path::PathBuf),
    /// The ledger database is missing, although the node had one.
    #[error(
        "the ledger's database {0} is missing, although this node had one: without it, the node could contradict its earlier votes\n\
         restore the file from a backup; or run `narun node remove` for this node on another member, move the data directory away and join with a \
         new ticket; `narun ledger recover --anew` starts an empty ledger if no other voter is left"
    )]
    LedgerGone(std::path::PathBuf),
    /// The ledger failed, so the node cannot know what it has acknowledged.
    #[error(transparent)]
    Ledger(#[from] Stopped),
    /// The DNS address cannot be bound.
    #[error("cannot serve DNS on {address}: {}", why(cause))]
    Dns { address: SocketAddr, cause: std::io::Error },
    /// The HTTPS listener cannot be opened.
    #[error(transparent)]
    Http(#[from] http::HttpError),
    /// The port cannot be used.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The listen address cannot be resolved.
    #[error("cannot listen on `{address}`: {cause}")]
    Address { address: String, cause: String },
    /// The join request failed.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The data directory already belongs to a cluster member.
    #[error(
        "the data directory {0} already belongs to a member of a cluster\nrun that node with `narun start`, or choose another directory with `--data-dir`; \
         if another member has moved, use `narun node address`"
    )]
    AlreadyMember(std::path::PathBuf),
    /// The node has left or was removed, as detected at startup or while running.
    #[error("{gone}\n{hint}", hint = former::HINT)]
    Gone { gone: Gone },
    /// The files of the former membership cannot be moved aside.
    #[error("cannot move aside the files of the former membership in {dir}: {cause}")]
    Former {
        /// The data directory.
        dir: std::path::PathBuf,
        cause: std::io::Error,
    },
    /// A marker file shows that the empty data directory previously held a node.
    #[error(
        "{dir} previously held a node, but {missing} is empty: its disk is not mounted, or its data was deleted\nmount the disk and start again, or create a \
         new cluster here with `narun start --new-cluster`"
    )]
    Missing {
        /// The data directory.
        dir: std::path::PathBuf,
        /// The directory that is unexpectedly empty.
        missing: std::path::PathBuf,
    },
    /// The requested name differs from the name that the node was admitted under.
    #[error("this node is `{is}` and cannot be started as `{asked}`\na node keeps the name that it was admitted under")]
    OtherName {
        /// The node's name.
        is: NodeName,
        /// The requested name.
        asked: NodeName,
    },
    /// The blob store cannot be used.
    #[error(transparent)]
    Blobs(#[from] BlobError),
    /// The keeper cannot be reached or started.
    #[error(transparent)]
    Keeper(#[from] ClientError),
    /// The API socket cannot be created.
    #[error(transparent)]
    Socket(#[from] SocketError),
    /// The node's own executable cannot be found, so the keeper cannot be started.
    #[error("cannot find narun's own executable: {0}")]
    OwnProgram(std::io::Error),
    /// The first ticket cannot be created.
    #[error("cannot create the first ticket: {0}")]
    FirstTicket(Refusal),
    /// The database failed while the node was running. The node stopped because it could not persist anything.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Another live node has the same key, so this node stopped.
    #[error(
        "another node is running with the key of {}{}: this directory is a copy\nhint: start this node with an empty data directory and \
         run `narun join` with its own ticket",
        dir.display(),
        at(&displaced.addresses)
    )]
    Copy {
        /// The data directory.
        dir: std::path::PathBuf,
        /// The member that reported the duplicate, and the other node's addresses.
        displaced: Displaced,
    },
    /// The system's random number generator failed.
    #[error("cannot get random bytes from the system: {0}")]
    Random(getrandom::Error),
}

fn at(addresses: &[String]) -> String {
    match addresses {
        [] => String::new(),
        some => format!(", at {}", some.join(" or ")),
    }
}

/// Runs the node of a data directory until it is stopped. An empty directory creates a single-node cluster.
pub async fn start(options: StartOptions) -> Result<(), RunError> {
    let is_fresh = !Layout::new(&options.data_dir).identity().exists();
    if is_fresh
        && !options.begins_cluster
        && let Some(missing) = marker_file::missing(&options.data_dir)
    {
        return Err(RunError::Missing { dir: options.data_dir, missing });
    }
    let prepared = Prepared::prepare(&options).await?;
    if let Some(gone) = prepared.gone()? {
        return Err(RunError::Gone { gone });
    }
    let (founding, welcome, fresh) = match prepared.cluster()? {
        Some(_) if options.begins_cluster => return Err(RunError::AlreadyMember(prepared.layout.root().to_owned())),
        Some((founding, welcome)) => (founding, welcome, false),
        None => {
            let name = options.name.clone().unwrap_or_else(|| options.name_default.clone());
            let founding =
                Founding { founder: prepared.identity.key(), name, at: now_wall(), nonce: Founding::nonce(random()?) };
            prepared.store.write(&first_rows(&founding, None))?;
            (founding, None, true)
        }
    };
    prepared.run(founding, welcome, options, if fresh { Beginning::Founded } else { Beginning::Resumed }).await
}

/// Joins a cluster with a ticket, then runs the node.
pub async fn join(options: JoinOptions) -> Result<(), RunError> {
    let JoinOptions { start: options, ticket } = options;
    let mut prepared = Prepared::prepare(&options).await?;
    if prepared.gone()?.is_some() {
        prepared = prepared.anew(&options).await?;
    }
    if prepared.cluster()?.is_some() {
        return Err(RunError::AlreadyMember(prepared.layout.root().to_owned()));
    }
    let name = options.name.clone().unwrap_or_else(|| options.name_default.clone());
    let (welcome, worked) = join::request_join(&prepared.identity, &ticket, &name, &prepared.place.told()).await?;
    let founding = welcome.founding.clone();
    prepared.store.write(&first_rows(&founding, Some(&welcome)))?;
    // The issuing node may not know this address of its own, so record it like that of any dialled member.
    let reached = NetworkEvent::Reached { node: ticket.maker, addresses: worked };
    // This fails only if the queue is full, and the queue is still empty.
    let _ = prepared.inputs.0.try_send(Input::Network(reached));
    prepared.run(founding, Some(welcome), options, Beginning::Joined).await
}

/// The resources that a node acquires before it belongs to a cluster.
struct Prepared {
    layout: Layout,
    lock: DataDirLock,
    identity: Identity,
    store: Store,
    stored: Stored,
    transport: Transport,
    place: Place,
    kept: Options,
    inputs: (mpsc::Sender<Input>, mpsc::Receiver<Input>),
}

enum Beginning {
    Founded,
    Joined,
    Resumed,
}

impl Prepared {
    async fn prepare(options: &StartOptions) -> Result<Self, RunError> {
        // Instances may run as the node's user. Hide the node's memory, environment and file descriptors from them, and
        // disable core dumps.
        prctl::set_dumpable(false).map_err(RunError::Dumpable)?;
        modes::make_private();
        let layout = Layout::new(prepare_data_dir(&options.data_dir)?);
        let lock = DataDirLock::take_over(&layout)?;
        modes::set(&layout).map_err(|cause| RunError::DataDir { dir: layout.root().to_owned(), cause })?;
        // Continuing without the database would found a second cluster with the same key.
        let has_database = std::fs::metadata(layout.database()).is_ok_and(|file| file.len() > 0);
        if layout.identity().exists() && !has_database {
            return Err(RunError::DatabaseGone(layout.database()));
        }
        let identity = Identity::load_or_create(&layout.identity())?;
        let store = Store::open(&layout.database())?;
        let stored = store.read()?;
        let mut kept = Options::merge(&stored, options).map_err(|row| store.damaged(row))?;
        let inputs = mpsc::channel(INPUTS_MAX);
        let (transport, place) = address::open(&mut kept, &identity, &stored, &inputs.0).await?;
        Ok(Self { layout, lock, identity, store, stored, transport, place, kept, inputs })
    }

    fn cluster(&self) -> Result<Option<(Founding, Option<Welcome>)>, RunError> {
        EngineConfig::read_cluster(&self.stored).map_err(|error| self.store.damaged(error).into())
    }

    fn gone(&self) -> Result<Option<Gone>, RunError> {
        EngineConfig::read_gone(&self.stored).map_err(|error| self.store.damaged(error).into())
    }

    /// Moves the former membership's files aside and prepares the same data directory with a new key.
    async fn anew(self, options: &StartOptions) -> Result<Self, RunError> {
        let Self { layout, lock, store, transport, .. } = self;
        transport.stop().await;
        drop(store);
        former::put_aside(&layout, now_wall())
            .map_err(|cause| RunError::Former { dir: layout.root().to_owned(), cause })?;
        drop(lock);
        Self::prepare(options).await
    }

    async fn run(
        self,
        founding: Founding,
        welcome: Option<Welcome>,
        options: StartOptions,
        beginning: Beginning,
    ) -> Result<(), RunError> {
        let Self { layout, lock, identity, store, mut stored, transport, place, kept, inputs } = self;
        let name = welcome.as_ref().map_or_else(|| founding.name.clone(), |welcome| welcome.name.clone());
        if let Some(asked) = options.name.filter(|asked| *asked != name) {
            return Err(RunError::OtherName { is: name, asked });
        }
        let mut rows = next_boot(&mut stored, now_wall()).map_err(|error| store.damaged(error))?;
        rows.push(kept.row());
        store.write(&rows)?;

        // Bind first, so that a failure happens before the cluster learns of this start.
        let questions = match kept.dns {
            Some(address) => Some(UdpSocket::bind(address).await.map_err(|cause| RunError::Dns { address, cause })?),
            None => None,
        };

        let https = http::open(&kept.http, &layout, &name).await?;
        let cluster = founding.cluster();
        let me = identity.key();
        let settled = recovery_guard::settle_recovery(&layout, &identity, &stored).await;
        settled.map_err(|cause| RunError::DataDir { dir: layout.root().to_owned(), cause })?;
        let (ledger_store, founds) = (ledger::open(&layout, &store, &stored)?, founding.founder == me);
        let vault = Arc::new(Vault::load_or_create(&layout.secrets_key())?);
        let capacity = host::capacity();
        let signatures: Arc<dyn Signatures> = Arc::new(identity);
        let own = Arc::new(OwnIdentity { signatures: signatures.clone(), founding: founding.clone() });
        let config = EngineConfig {
            signatures,
            founding,
            welcome,
            name: name.clone(),
            addresses: place.told(),
            platform: own_platform(),
            labels: kept.labels.clone(),
            capacity: capacity.clone(),
            host_zones: host::zones(),
            data_dir: layout.root().to_owned(),
            recipient: vault.recipient().to_owned(),
            user: address::own_user(),
            slots: kept.slots(capacity.cores),
            store_max: kept.limits.store_max(),
            http: https.as_ref().and_then(http::port_for_others),
            members_max: MEMBERS_MAX,
        };
        let seed = u64::from_le_bytes(random()?);
        let engine = Engine::restore(&stored, config, seed, SystemClock.now())
            .map_err(|error: RestoreError| store.damaged(error))?;
        drop(stored);
        // In a larger cluster, the other members detect a duplicate node.
        let _held = if engine.is_alone() {
            let displaced = Displaced { by: me, addresses: Vec::new() };
            let copy = || RunError::Copy { dir: layout.root().to_owned(), displaced };
            Some(
                duplicate_key::hold(duplicate_key::folder().as_deref(), &me)
                    .await
                    .map_err(|duplicate_key::DuplicateKey| copy())?,
            )
        } else {
            None
        };

        let readers = (store.reader(), ledger_store.reader());
        let streams = Arc::new(Streams::new(transport.clone()));
        let mut agreement = Agreement::start(me, ledger_store, streams.clone(), founds).await?;
        let ledger = agreement.ledger();
        let blobs = BlobStore::open(&layout).await?;
        blobs.take_in(&layout.binaries()).await;
        let original = Original { layout: layout.clone(), catalog: readers.0, ledger: readers.1, blobs: blobs.clone() };
        let exe = std::env::current_exe().map_err(RunError::OwnProgram)?;
        let (keeper, keeper_task) =
            KeeperClient::connect_or_start(&layout, exe, vault.clone(), inputs.0.clone()).await?;
        let api_path = options.api_socket.unwrap_or_else(|| layout.api_socket());
        let listener = SocketListener::new(socket::bind(&api_path)?, keeper.keeper());
        let own_socket = OwnFile::at(&api_path);

        let (commands, commands_taken) = mpsc::channel(COMMANDS_MAX);
        let (show, view) = watch::channel(Arc::new(View::default()));
        let node = NodeHandle::new(commands, view);
        let (writer, writer_thread) = store.run();
        let host = HostWatch::new(&layout, [writer.space(), agreement.space()], options.log);
        let exchange = Exchange::new(transport.clone(), blobs, kept.limits, inputs.0.clone());
        let shell = BlobShell::new(exchange.clone());
        let mut tasks = JoinSet::new();
        // Serve blobs before the engine accepts members, or they would mistake this node for an older version.
        tasks.spawn(exchange.clone().serve());
        let world = World {
            network: adapters::Links {
                sender: transport.network(),
                transport: transport.clone(),
                cluster,
                inputs: inputs.0.clone(),
                streams,
            },
            disk: writer,
            processes: keeper.clone(),
            blobs: shell.clone(),
            files: HostFiles::new(layout.clone(), inputs.0.clone(), vault.clone()),
            ledger: Questions::new(ledger.clone(), inputs.0.clone()),
            clock: SystemClock,
        };
        let channels = Channels { inputs: inputs.1, commands: commands_taken, view: show };
        let mut engine_loop = tokio::spawn(runtime::run(engine, world, channels));
        shell.report_holding().await?;
        // Wait for the first view. An earlier request would see no nodes and no services.
        node.shows().await;

        let logs = Arc::new(DiskLogs::new(layout.clone()));
        let gather = Gather::new(node.clone(), logs.clone(), Arc::new(adapters::LogStreams(transport.clone())));
        let known = Known { disk: DiskUse::new(layout.clone()), past: Past::default() };
        let (stop, stop_asked) = StopSender::new();
        let growth = Growth::start();
        let sessions = Arc::new(SessionServer::new(node.clone(), keeper.clone(), layout.clone(), growth.clone()));
        let metrics = Arc::<narun_api::Metrics>::default();
        let journal = Journal::at(&layout.journal(), growth);
        let stores = Arc::new(Stores { node: node.clone(), shell, transport: transport.clone() });
        let state = ApiState {
            vault,
            node: node.clone(),
            blobs: Arc::new(blob_backend::Blobs {
                stores: stores.clone(),
                arriving: Default::default(),
                store_max: kept.limits.store_max(),
            }),
            backup: Arc::new(original),
            logs: Arc::new(gather),
            usage: Arc::new(UsageGather::new(
                node.clone(),
                Arc::new(adapters::UsageStreams(transport.clone())),
                known.clone(),
            )),
            ledger: Arc::new(ledger.clone()),
            network: Arc::new(transport.clone()),
            sessions: Arc::new(adapters::SessionStreams { me, server: sessions.clone(), transport: transport.clone() }),
            submits: Arc::default(),
            uploads: Arc::default(),
            listed: Arc::default(),
            metrics: metrics.clone(),
            audit_entries: AuditQueue::start(node.clone()),
            identity: own,
            journal: journal.clone(),
            links: Arc::default(),
            page: https.as_ref().and_then(http::page_url),
            stop,
        };
        let (api_ends, mut api_told) = watch::channel(());
        let http = https.as_ref().and_then(|https| https.listener.local_addr().ok());
        let mut api_ended = api_told.clone();
        let triggers = triggers::keep(state.clone());
        let api = tokio::spawn(async move {
            let by_http = async {
                if let Some(https) = https {
                    narun_api::server::https::serve(https, state.clone(), async { drop(api_ended.changed().await) })
                        .await;
                }
            };
            tokio::join!(
                narun_api::serve(listener, state.clone(), async move { drop(api_told.changed().await) }),
                by_http
            )
            .0
        });
        tasks.spawn(triggers);
        tasks.spawn(journal.keep(node.clone(), metrics));
        tasks.spawn(adapters::serve_joiners(transport.clone(), cluster, node.clone()));
        if let Some(questions) = questions {
            tasks.spawn(dns::serve(questions, node.clone()));
        }
        tasks.spawn(exchange.tidy());
        tasks.spawn(stores.serve());
        tasks.spawn(adapters::serve_logs(transport.clone(), logs, name.clone()));
        tasks.spawn(adapters::serve_usage(transport.clone(), node.clone(), known.clone()));
        tasks.spawn(known.past.keep(node.clone()));
        tasks.spawn(adapters::serve_sessions(transport.clone(), sessions));
        tasks.spawn(streams::serve(transport.clone(), ledger.clone()));
        tasks.spawn(watch_ledger(me, ledger.clone(), inputs.0.clone()));
        tasks.spawn(place.follow(transport.clone(), inputs.0.clone()));
        tasks.spawn(host.run(inputs.0.clone()));
        tasks.spawn(alerts::tell(node.clone(), || SystemClock.now().mono));

        let origin = match beginning {
            Beginning::Founded => Origin::Founded(first_ticket(&node).await?),
            Beginning::Joined => Origin::Joined,
            Beginning::Resumed => Origin::Resumed,
        };
        let ready = Ready { name, listen: kept.listen.clone(), api_socket: api_path.clone(), http, origin };
        let signals = Signals::listen(stop_asked);
        (options.announce)(&ready);
        let [store_limit, upload_limit, repair_limit] =
            [kept.limits.store_max(), kept.limits.upload_rate(), kept.limits.repair_rate()];
        tracing::info!(node = %ready.name, listen = %ready.listen, store_limit, upload_limit, repair_limit, "serving");
        drop(inputs.0);

        marker_file::leave(layout.root());
        let mut gone = None;
        let (ending, copy) = tokio::select! {
            ended = &mut engine_loop => {
                gone = Some(loop_ended(ended)?);
                (Ending::Everything, None)
            }
            ending = signals.wait() => (ending, None),
            // The duplicate node runs the same instances, so stop them here.
            displaced = transport.displaced() => (Ending::Everything, Some(displaced)),
            stopped = agreement.ended() => return Err(stopped.into()),
        };
        tracing::info!(node = %ready.name, ending = ending.word(), "stopping");
        if let Some(gone) = &gone {
            tracing::warn!(node = %ready.name, "{gone}");
            former::explain(&layout, gone);
            marker_file::remove(layout.root());
        }
        let may_be_taken_over = gone.is_none() && copy.is_none();
        if may_be_taken_over && (ending == Ending::Everything || signals::host_is_stopping().await) {
            // Instances that have not been taken over by then are briefly unavailable.
            let _ = tokio::time::timeout(TAKEN_OVER_WITHIN, node.request(Request::DrainForShutdown)).await;
        }
        if ending == Ending::Everything {
            // This fails if the engine has already stopped.
            let _ = node.request(Request::End).await;
            keeper.shutdown(SHUTDOWN_GRACE_MAX).await;
        }
        // The loop exits once all its handles are dropped.
        drop(api_ends);
        tasks.shutdown().await;
        drop(node);
        let wound_down = async {
            let _ = api.await;
            let ended = if engine_loop.is_finished() { Ok(Ok(None)) } else { engine_loop.await };
            drop(keeper);
            let _ = keeper_task.await;
            ended
        };
        let ended = tokio::time::timeout(WIND_DOWN, wound_down).await;
        drop(ledger);
        agreement.stop().await;
        transport.stop().await;
        if let Ok(Ok(result)) = ended {
            result?;
            // The writer thread exits when the loop drops its sender. It first writes what is queued, if the disk has
            // space.
            let _ = tokio::task::spawn_blocking(move || writer_thread.join()).await;
        }
        if let Ok(own_socket) = own_socket {
            own_socket.remove();
        }
        drop(lock);
        match (gone, copy) {
            (Some(Gone { cause: GoneCause::Left(_), .. }), _) | (None, None) => Ok(()),
            (Some(gone), _) => Err(RunError::Gone { gone }),
            (None, Some(displaced)) => Err(RunError::Copy { dir: layout.root().to_owned(), displaced }),
        }
    }
}

/// Returns why the node's membership ended. Apart from a failure, that is the only reason for the loop to exit by
/// itself.
fn loop_ended(ended: Result<Result<Option<Gone>, DiskError>, tokio::task::JoinError>) -> Result<Gone, RunError> {
    match ended {
        Ok(Ok(Some(gone))) => Ok(gone),
        Ok(Err(error)) => Err(error.into()),
        Ok(Ok(None)) => Err(DiskError("the engine's loop exited unexpectedly".into()).into()),
        // A bug. The panic has been printed, and the node must not continue without its engine.
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

async fn first_ticket(node: &NodeHandle) -> Result<Ticket, RunError> {
    let (ttl, uses, role) = (FIRST_TICKET_TTL, FIRST_TICKET_USES, Role::MEMBER);
    let request = Request::CreateTicket { ttl, uses, role, secret: random()? };
    match node.request(request).await.map_err(RunError::FirstTicket)? {
        Response::Ticket(ticket) => Ok(ticket),
        other => unreachable!("expected a ticket, got {other:?}"),
    }
}

/// Creates the directory with mode 0700 if it is missing, and returns its absolute path.
fn prepare_data_dir(dir: &Path) -> Result<std::path::PathBuf, RunError> {
    use std::os::unix::fs::DirBuilderExt;
    let failed = |cause| RunError::DataDir { dir: dir.to_owned(), cause };
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
    std::fs::canonicalize(dir).map_err(failed)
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

fn now_wall() -> Wall {
    SystemClock.now().wall
}

fn random<const N: usize>() -> Result<[u8; N], RunError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(RunError::Random)?;
    Ok(bytes)
}
