//! Puts a node together and runs it. Wiring.
//!
//! The order of a start: the data directory is locked, the identity read, the port bound, the database opened (and the door
//! knocked at, for a joiner), the node's new life counted durably, the keeper reached, the engine restored; then the loop runs and
//! the doors open. Whatever fails before the loop runs leaves everything as it was.
//!
//! Tasks: the engine's loop (owner of the engine), the API, the door for joiners, the provider of blobs, the providers of logs and of usage. All
//! of them end when the node ends; the loop's end ends the node.

mod address;
mod agreement;
mod blob_door;
mod dns;
mod doors;
mod former;
mod http;
mod interfaces;
mod modes;
mod options;
mod signals;
mod traces;
mod twin;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::prctl;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::agreement::{Questions, watch as watch_ledger};
use super::alerts;
use super::backup::Original;
use super::clock::SystemClock;
use super::config::{JoinOptions, Origin, Ready, StartOptions};
use super::engine::effect::{Refusal, Response};
use super::engine::input::{Input, NetworkEvent, Request};
use super::engine::view::View;
use super::engine::{Engine, EngineConfig, MEMBERS_MAX, RestoreError, Stored, first_rows, next_boot};
use super::handle::{COMMANDS_MAX, NodeHandle};
use super::host;
use super::host_files::HostFiles;
use super::host_watch::HostWatch;
use super::identity::{Identity, IdentityError};
use super::layout::Layout;
use super::living;
use super::lock::{DataDirLock, LockError};
use super::logs::disk::DiskLogs;
use super::logs::gather::Gather;
use super::runtime::{self, Doors, INPUTS_MAX, World};
use super::sessions::serve::SessionServer;
use super::shells::{Clock, DiskError};
use super::store::{Store, StoreError};
use super::stores::Stores;
use super::usage::Known;
use super::usage::disk::DiskUse;
use super::usage::gather::UsageGather;
use super::usage::past::Past;
use crate::api::access::Deeds;
use crate::api::doors::StopSender;
use crate::api::events::Journal;
use crate::api::identity::OwnIdentity;
use crate::api::peer::Doorkeeper;
use crate::api::socket::{self, SocketError};
use crate::api::{self, ApiState};
use crate::blobs::exchange::Exchange;
use crate::blobs::shell::BlobShell;
use crate::blobs::store::{BlobError, BlobStore};
use crate::crdt::admission::{Founding, Role, Signatures, Welcome};
use crate::crdt::ticket::Ticket;
use crate::crdt::trust::{Gone, GoneCause};
use crate::exec::cause::why;
use crate::exec::keeper::SHUTDOWN_GRACE_MAX;
use crate::exec::keeper::client::{ClientError, KeeperClient};
use crate::exec::logs::growth::Growth;
use crate::exec::own_file::OwnFile;
use crate::gossip::join::{self, JoinError};
use crate::gossip::transport::{Displaced, Transport, TransportError};
use crate::ids::NodeName;
use crate::ledger::raft::Stopped;
use crate::ledger::raft::streams::{self, Streams};
use crate::platform::Platform;
use crate::secrets::vault::{Vault, VaultError};
use crate::time::Wall;

use address::Place;
use agreement::Agreement;
use options::Options;
pub(crate) use options::SLOTS_MIN;
use signals::{Ending, Signals};

/// How long the ticket is good that a new cluster's first node prints.
const FIRST_TICKET_TTL: Duration = Duration::from_secs(3600);

/// How many nodes that ticket admits: enough for the first handful of hosts.
const FIRST_TICKET_USES: u32 = 10;

/// How long answers under way and the database have to come to an end when the node stops.
const WIND_DOWN: Duration = Duration::from_secs(5);

/// How long a node waits, before it ends, for others to take over its instances. A start takes a second where the binary is there.
const TAKEN_OVER_WITHIN: Duration = Duration::from_secs(10);

/// Why a node could not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The data directory cannot be made or found.
    #[error("cannot use the data directory {dir}: {cause}")]
    DataDir {
        /// Which one.
        dir: std::path::PathBuf,
        /// What the system says.
        cause: std::io::Error,
    },
    /// Its memory stays open to others.
    #[error("cannot close the node's memory to others: {0}")]
    Dumpable(nix::Error),
    /// Another node has it.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The node's key cannot be read or made.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The node's key for secrets cannot be read or made.
    #[error(transparent)]
    Vault(#[from] VaultError),
    /// The database cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The database is not there, though the node has lived before.
    #[error(
        "the database {0} is gone, though this node has a key\nbring the file back from a copy; or move the data directory away, \
         and begin anew or join with a new ticket"
    )]
    DatabaseGone(std::path::PathBuf),
    /// What the node had of the ledger is not there any more.
    #[error(
        "the ledger's database {0} is gone, though this node has had one: without it, it could vote against what it has promised\n\
         bring the file back from a copy; or `narun node remove` this node elsewhere, move the data directory away and join with a \
         new ticket; `narun ledger recover --anew` begins an empty ledger where no other voter is left"
    )]
    LedgerGone(std::path::PathBuf),
    /// The ledger failed: the node does not know any more what it has promised.
    #[error(transparent)]
    Ledger(#[from] Stopped),
    /// Questions for names cannot be answered there.
    #[error("cannot answer DNS at {address}: {}", why(cause))]
    Dns {
        /// Where.
        address: SocketAddr,
        /// What the system says.
        cause: std::io::Error,
    },
    /// The API cannot answer by HTTP as it should.
    #[error(transparent)]
    Http(#[from] http::HttpError),
    /// The port cannot be used.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The address to listen at is none.
    #[error("cannot listen at `{address}`: {cause}")]
    Address {
        /// What was given.
        address: String,
        /// What is wrong with it.
        cause: String,
    },
    /// The door did not open.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The data directory belongs to a node already.
    #[error(
        "the data directory {0} belongs to a member of a cluster already\n`narun start` runs it; `--data-dir` names another directory; \
         `narun node address` says where another member is now"
    )]
    AlreadyMember(std::path::PathBuf),
    /// The node is no member of its cluster any more: found at the start, or heard while it ran.
    #[error("{gone}\n{hint}", hint = former::HINT)]
    Gone {
        /// What happened to it.
        gone: Gone,
    },
    /// What is left of the former membership cannot be put aside.
    #[error("cannot put aside what is left of the former membership in {dir}: {cause}")]
    Former {
        /// The data directory.
        dir: std::path::PathBuf,
        /// What the system says.
        cause: std::io::Error,
    },
    /// A node has lived there, and nothing is left of it.
    #[error(
        "a node has lived in {dir}, and {missing} is empty: its disk is not mounted, or its data was deleted\nmount the disk and start again; or begin a \
         new cluster here with `narun start --new-cluster`"
    )]
    Missing {
        /// The data directory.
        dir: std::path::PathBuf,
        /// The folder that should hold it.
        missing: std::path::PathBuf,
    },
    /// Another name was asked for than the one that the node was admitted under.
    #[error(
        "this node is `{is}`, and cannot be started as `{asked}`\na node keeps the name that it was admitted under"
    )]
    OtherName {
        /// The node's name.
        is: NodeName,
        /// What was asked for.
        asked: NodeName,
    },
    /// The blob store cannot be used.
    #[error(transparent)]
    Blobs(#[from] BlobError),
    /// The keeper cannot be reached or started.
    #[error(transparent)]
    Keeper(#[from] ClientError),
    /// The API's socket cannot be made.
    #[error(transparent)]
    Socket(#[from] SocketError),
    /// The node's own program cannot be found, so that no keeper can be started.
    #[error("cannot find narun's own program: {0}")]
    OwnProgram(std::io::Error),
    /// The first ticket could not be made.
    #[error("cannot make the first ticket: {0}")]
    FirstTicket(Refusal),
    /// The database failed while the node ran: it stopped, since it could promise nothing any more.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Another node has the same key, and lives: this one stopped itself.
    #[error(
        "another node runs with the key of {}{}: this directory is a copy\nhint: start this node with an empty data directory, and \
         let it join with a ticket of its own: `narun join`",
        dir.display(),
        at(&displaced.addresses)
    )]
    Copy {
        /// The data directory.
        dir: std::path::PathBuf,
        /// Who says so, and where the other one is.
        displaced: Displaced,
    },
    /// The system gave no random bytes.
    #[error("the system gives no random bytes: {0}")]
    Random(getrandom::Error),
}

fn at(addresses: &[String]) -> String {
    match addresses {
        [] => String::new(),
        some => format!(", at {}", some.join(" or ")),
    }
}

/// Runs the node of a data directory until it is told to stop. A fresh directory begins a cluster of one.
pub async fn start(options: StartOptions) -> Result<(), RunError> {
    let is_fresh = !Layout::new(&options.data_dir).identity().exists();
    if is_fresh
        && !options.begins_cluster
        && let Some(missing) = traces::missing(&options.data_dir)
    {
        return Err(RunError::Missing { dir: options.data_dir, missing });
    }
    let ground = Ground::prepare(&options).await?;
    if let Some(gone) = ground.gone()? {
        return Err(RunError::Gone { gone });
    }
    let (founding, welcome, fresh) = match ground.cluster()? {
        Some(_) if options.begins_cluster => return Err(RunError::AlreadyMember(ground.layout.root().to_owned())),
        Some((founding, welcome)) => (founding, welcome, false),
        None => {
            let name = options.name.clone().unwrap_or_else(|| options.name_default.clone());
            let founding =
                Founding { founder: ground.identity.key(), name, at: now_wall(), nonce: Founding::nonce(random()?) };
            ground.store.write(&first_rows(&founding, None))?;
            (founding, None, true)
        }
    };
    ground.run(founding, welcome, options, if fresh { Beginning::Founded } else { Beginning::Resumed }).await
}

/// Makes this host's node a member by a ticket, and runs it.
pub async fn join(options: JoinOptions) -> Result<(), RunError> {
    let JoinOptions { start: options, ticket } = options;
    let mut ground = Ground::prepare(&options).await?;
    if ground.gone()?.is_some() {
        ground = ground.anew(&options).await?;
    }
    if ground.cluster()?.is_some() {
        return Err(RunError::AlreadyMember(ground.layout.root().to_owned()));
    }
    let name = options.name.clone().unwrap_or_else(|| options.name_default.clone());
    let (welcome, worked) = join::knock(&ground.identity, &ticket, &name, &ground.place.told()).await?;
    let founding = welcome.founding.clone();
    ground.store.write(&first_rows(&founding, Some(&welcome)))?;
    // The maker may not know this address: it is kept like that of any member that was dialled.
    let reached = NetworkEvent::Reached { node: ticket.maker, addresses: worked };
    // Fails only when the queue is full, which nobody has written to yet.
    let _ = ground.inputs.0.try_send(Input::Network(reached));
    ground.run(founding, Some(welcome), options, Beginning::Joined).await
}

/// What a node stands on before it is in any cluster.
struct Ground {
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

impl Ground {
    async fn prepare(options: &StartOptions) -> Result<Self, RunError> {
        // Closes memory, environment and descriptors to its own user, as which instances may run, and forbids core dumps.
        prctl::set_dumpable(false).map_err(RunError::Dumpable)?;
        modes::make_private();
        let layout = Layout::new(prepare_data_dir(&options.data_dir)?);
        let lock = DataDirLock::take_over(&layout)?;
        modes::set(&layout).map_err(|cause| RunError::DataDir { dir: layout.root().to_owned(), cause })?;
        // To go on without it would be to begin another cluster under the same key.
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

    /// The same data directory with a new key and nothing of the former membership, which is put aside.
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

        // Before anything of the cluster hears of this start, should it fail.
        let questions = match kept.dns {
            Some(address) => Some(UdpSocket::bind(address).await.map_err(|cause| RunError::Dns { address, cause })?),
            None => None,
        };

        let door = http::open(&kept.http, &layout, &name).await?;
        let cluster = founding.cluster();
        let me = identity.key();
        let settled = living::settle_recovery(&layout, &identity, &stored).await;
        settled.map_err(|cause| RunError::DataDir { dir: layout.root().to_owned(), cause })?;
        let (ledger_store, founds) = (agreement::open(&layout, &store, &stored)?, founding.founder == me);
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
            http: door.as_ref().and_then(http::port_for_others),
            members_max: MEMBERS_MAX,
        };
        let seed = u64::from_le_bytes(random()?);
        let engine = Engine::restore(&stored, config, seed, SystemClock.now())
            .map_err(|error: RestoreError| store.damaged(error))?;
        drop(stored);
        // Members would tell it that it is a copy.
        let _held = if engine.is_alone() {
            let displaced = Displaced { by: me, addresses: Vec::new() };
            let copy = || RunError::Copy { dir: layout.root().to_owned(), displaced };
            Some(twin::hold(twin::folder().as_deref(), &me).await.map_err(|twin::Twin| copy())?)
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
        let listener = Doorkeeper::new(socket::bind(&api_path)?, keeper.keeper());
        let own_socket = OwnFile::at(&api_path);

        let (commands, commands_taken) = mpsc::channel(COMMANDS_MAX);
        let (show, view) = watch::channel(Arc::new(View::default()));
        let node = NodeHandle::new(commands, view);
        let (writer, writer_thread) = store.run();
        let host = HostWatch::new(&layout, [writer.room(), agreement.room()], options.log);
        let exchange = Exchange::new(transport.clone(), blobs, kept.limits, inputs.0.clone());
        let shell = BlobShell::new(exchange.clone());
        let mut tasks = JoinSet::new();
        // Before the engine lets members in: they would take this node for an older one.
        tasks.spawn(exchange.clone().serve());
        let world = World {
            network: doors::Links {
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
        let doors = Doors { inputs: inputs.1, commands: commands_taken, view: show };
        let mut engine_loop = tokio::spawn(runtime::run(engine, world, doors));
        shell.report_holding().await?;
        // Whoever asks earlier would be told that there are no nodes and no services.
        node.shows().await;

        let logs = Arc::new(DiskLogs::new(layout.clone()));
        let gather = Gather::new(node.clone(), logs.clone(), Arc::new(doors::LogStreams(transport.clone())));
        let known = Known { disk: DiskUse::new(layout.clone()), past: Past::default() };
        let (stop, stop_asked) = StopSender::new();
        let growth = Growth::start();
        let sessions = Arc::new(SessionServer::new(node.clone(), keeper.clone(), layout.clone(), growth.clone()));
        let metrics = Arc::<api::Metrics>::default();
        let journal = Journal::at(&layout.journal(), growth);
        let stores = Arc::new(Stores { node: node.clone(), shell, transport: transport.clone() });
        let state = ApiState {
            vault,
            node: node.clone(),
            blobs: Arc::new(blob_door::Blobs {
                stores: stores.clone(),
                arriving: Default::default(),
                store_max: kept.limits.store_max(),
            }),
            backup: Arc::new(original),
            logs: Arc::new(gather),
            usage: Arc::new(UsageGather::new(
                node.clone(),
                Arc::new(doors::UsageStreams(transport.clone())),
                known.clone(),
            )),
            ledger: Arc::new(ledger.clone()),
            network: Arc::new(transport.clone()),
            sessions: Arc::new(doors::SessionStreams { me, server: sessions.clone(), transport: transport.clone() }),
            submits: Arc::default(),
            uploads: Arc::default(),
            listed: Arc::default(),
            metrics: metrics.clone(),
            deeds: Deeds::start(node.clone()),
            identity: own,
            journal: journal.clone(),
            links: Arc::default(),
            page: door.as_ref().and_then(http::page_url),
            stop,
        };
        let (api_ends, mut api_told) = watch::channel(());
        let http = door.as_ref().and_then(|door| door.listener.local_addr().ok());
        let mut api_ended = api_told.clone();
        let triggers = api::triggers::keep(state.clone());
        let api = tokio::spawn(async move {
            let by_http = async {
                if let Some(door) = door {
                    api::door::serve(door, state.clone(), async { drop(api_ended.changed().await) }).await;
                }
            };
            tokio::join!(api::serve(listener, state.clone(), async move { drop(api_told.changed().await) }), by_http).0
        });
        tasks.spawn(triggers);
        tasks.spawn(journal.keep(node.clone(), metrics));
        tasks.spawn(doors::serve_joiners(transport.clone(), cluster, node.clone()));
        if let Some(questions) = questions {
            tasks.spawn(dns::serve(questions, node.clone()));
        }
        tasks.spawn(exchange.tidy());
        tasks.spawn(stores.serve());
        tasks.spawn(doors::serve_logs(transport.clone(), logs, name.clone()));
        tasks.spawn(doors::serve_usage(transport.clone(), node.clone(), known.clone()));
        tasks.spawn(known.past.keep(node.clone()));
        tasks.spawn(doors::serve_sessions(transport.clone(), sessions));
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

        traces::leave(layout.root());
        let mut gone = None;
        let (ending, copy) = tokio::select! {
            ended = &mut engine_loop => {
                gone = Some(loop_ended(ended)?);
                (Ending::Everything, None)
            }
            ending = signals.wait() => (ending, None),
            // What it runs is run by the other one too.
            displaced = transport.displaced() => (Ending::Everything, Some(displaced)),
            stopped = agreement.ended() => return Err(stopped.into()),
        };
        tracing::info!(node = %ready.name, ending = ending.word(), "stopping");
        if let Some(gone) = &gone {
            tracing::warn!(node = %ready.name, "{gone}");
            former::explain(&layout, gone);
            traces::remove(layout.root());
        }
        let may_be_taken_over = gone.is_none() && copy.is_none();
        if may_be_taken_over && (ending == Ending::Everything || signals::host_is_stopping().await) {
            // What nobody has taken over by then is missed for a moment.
            let _ = tokio::time::timeout(TAKEN_OVER_WITHIN, node.request(Request::StepAside)).await;
        }
        if ending == Ending::Everything {
            // Fails where the engine has ended already.
            let _ = node.request(Request::End).await;
            keeper.shutdown(SHUTDOWN_GRACE_MAX).await;
        }
        // Ends the loop: it lives as long as somebody may ask it for something.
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
            // The writing thread ends with the loop that owned its other end: what was handed to it is written, if there is room.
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

/// Why the node is no member any more; the loop ends by itself for no other reason but a failure.
fn loop_ended(ended: Result<Result<Option<Gone>, DiskError>, tokio::task::JoinError>) -> Result<Gone, RunError> {
    match ended {
        Ok(Ok(Some(gone))) => Ok(gone),
        Ok(Err(error)) => Err(error.into()),
        Ok(Ok(None)) => Err(DiskError("the engine's loop ended without being told to".into()).into()),
        // A broken promise of the code: the panic has been printed, and the node must not go on without its mind.
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

async fn first_ticket(node: &NodeHandle) -> Result<Ticket, RunError> {
    let (ttl, uses, role) = (FIRST_TICKET_TTL, FIRST_TICKET_USES, Role::MEMBER);
    let request = Request::CreateTicket { ttl, uses, role, secret: random()? };
    match node.request(request).await.map_err(RunError::FirstTicket)? {
        Response::Ticket(ticket) => Ok(ticket),
        other => unreachable!("a ticket was asked for, not {other:?}"),
    }
}

/// Makes the directory where it is missing, for its owner alone, and gives its absolute path.
fn prepare_data_dir(dir: &Path) -> Result<std::path::PathBuf, RunError> {
    use std::os::unix::fs::DirBuilderExt;
    let failed = |cause| RunError::DataDir { dir: dir.to_owned(), cause };
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
    std::fs::canonicalize(dir).map_err(failed)
}

/// This host's platform, in the words of images.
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
