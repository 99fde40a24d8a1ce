//! Runs a node from the moment when it belongs to a cluster until it exits. Wiring.
//!
//! If a step fails, what the earlier steps returned is dropped in reverse order, so the data directory stays locked
//! until the end. The structs that the steps return list their fields in that order of drops.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use narun_api::backends::{OwnIdentity, StopSender};
use narun_core::ids::{ClusterId, NodeKey, NodeName};
use narun_core::layout::Layout;
use narun_crdt::admission::{Founding, Role, Welcome};
use narun_crdt::ticket::Ticket;
use narun_engine::input::Input;
use narun_engine::next_boot;
use narun_gossip::transport::Transport;
use narun_node::config::{Origin, Ready, StartOptions};
use narun_node::handle::NodeHandle;
use narun_secrets::vault::Vault;
use narun_sys::clock;

use crate::binary::{Process, Successor, UpgradeTasks};
use crate::open::{self, Core, Listeners, Opened, Started};
use crate::options::Options;
use crate::prepare::Prepared;
use crate::serve::{self, Served};
use crate::signals::Signals;
use crate::{RunError, marker_file, random, wind_down};

/// The lifetime of the ticket that a new cluster's first node prints.
const FIRST_TICKET_TTL: Duration = Duration::from_secs(3600);

/// How many nodes that ticket admits: enough for the first handful of hosts.
const FIRST_TICKET_USES: u32 = 10;

/// How the node came to be a member of its cluster.
pub(crate) enum Beginning {
    Founded,
    Joined,
    Resumed,
}

/// What every step of the startup may use.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) me: NodeKey,
    pub(crate) name: &'a NodeName,
    pub(crate) cluster: ClusterId,
    pub(crate) layout: &'a Layout,
    pub(crate) kept: &'a Options,
    pub(crate) transport: &'a Transport,
    pub(crate) inputs: &'a mpsc::Sender<Input>,
}

/// Opens the parts of a node, serves until the node is stopped, and winds the parts down.
pub(crate) async fn run(
    prepared: Prepared,
    founding: Founding,
    welcome: Option<Welcome>,
    options: StartOptions,
    beginning: Beginning,
    process: &Process,
) -> Result<Option<Successor>, RunError> {
    let Prepared { layout, lock, identity, store, mut stored, transport, place, kept, port_claims: _claims, inputs } =
        prepared;
    let name = welcome.as_ref().map_or_else(|| founding.name.clone(), |welcome| welcome.name.clone());
    if let Some(asked) = options.name.filter(|asked| *asked != name) {
        return Err(RunError::OtherName { is: name, asked });
    }
    let mut rows = next_boot(&mut stored, clock::now()).map_err(|error| store.damaged(error))?;
    rows.push(kept.row());
    store.write(&rows)?;

    let (me, cluster) = (identity.key(), founding.cluster());
    let founds = founding.founder == me;
    let cx =
        Context { me, name: &name, cluster, layout: &layout, kept: &kept, transport: &transport, inputs: &inputs.0 };
    // Bind first, so that a failure happens before the cluster learns of this start.
    let listeners = Listeners::bind(cx).await?;
    let ledger_store = open::ledger_store(cx, &identity, &store, &stored).await?;
    let vault = Arc::new(Vault::load_or_create(&layout.secrets_key())?);
    let proxy_seed = identity.proxy_seed();
    let identity = Arc::new(OwnIdentity { signatures: Arc::new(identity), founding });
    let config = open::engine_config(cx, &identity, welcome, &place, &vault, &listeners, &proxy_seed);
    let proxy_facts = config.proxy.facts;
    let mut engine = open::restore_engine(&store, stored, config)?;
    engine.booted(&narun_core::version::Version::own(), process.boot());
    let _held = open::hold_key(cx, engine.is_alone()).await?;
    let api_socket = options.api_socket.unwrap_or_else(|| layout.api_socket());
    let Opened { mut parts, streams, blobs, backup, socket } =
        open::parts(cx, &store, ledger_store, founds, &vault, &api_socket).await?;
    let (successors, successor_asked) = mpsc::channel(1);
    let upgrades = UpgradeTasks { layout: layout.clone(), inputs: inputs.0.clone(), successors };
    let core =
        Core { engine, upgrades, inputs: inputs.1, store, blobs, streams, proxy_seed, api_socket: api_socket.clone() };
    let Started { mut running, host, exchange, shell, proxy } =
        open::start_engine(cx, &parts, core, &vault, options.log).await?;

    running.node.when(|view| (!view.awaits_catalog).then_some(())).await;

    let http = listeners.https.as_ref().and_then(|https| https.listener.local_addr().ok());
    let host = host.with_certificate(listeners.https.as_ref().map(|https| https.tls.problems()));
    let (stop, stop_asked) = StopSender::new();
    let served = Served { socket, listeners, vault, identity, backup, stop, exchange, shell, place, host, proxy };
    let api = serve::serve(cx, &parts, &mut running, served);
    let origin = match beginning {
        Beginning::Founded => Origin::Founded(first_ticket(&running.node).await?),
        Beginning::Joined => Origin::Joined,
        Beginning::Resumed => Origin::Resumed,
    };
    let ready = Ready { name, listen: kept.listen.clone(), api_socket, http, proxy: proxy_facts, origin };
    let mut signals = Signals::listen(stop_asked, successor_asked);
    (options.announce)(&ready);
    let [store_limit, upload_limit, repair_limit] =
        [kept.limits.store_max(), kept.limits.upload_rate(), kept.limits.repair_rate()];
    tracing::info!(node = %ready.name, listen = %ready.listen, store_limit, upload_limit, repair_limit, "serving");
    drop(inputs.0);

    marker_file::leave(layout.root());
    let stop = wind_down::wait(&mut running, &mut parts, &transport, &mut signals).await?;
    if !signals.has_successor() {
        process.abandon_trial();
    }
    stop.report(&ready.name, &layout);
    wind_down::wind_down(&stop, api, running, parts, &transport).await?;
    let successor = signals.into_successor().map(|successor| process.prepare(successor));
    drop(lock);
    stop.into_result(&layout).map(|()| successor)
}

async fn first_ticket(node: &NodeHandle) -> Result<Ticket, RunError> {
    let (ttl, uses, role) = (FIRST_TICKET_TTL, FIRST_TICKET_USES, Role::MEMBER);
    node.create_ticket(ttl, uses, role, random()?).await.map_err(RunError::FirstTicket)
}
