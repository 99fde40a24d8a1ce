//! Assembles a node and runs it. Wiring.
//!
//! Startup order: lock the data directory, read the identity, open the database, bind the port, send the join request
//! (when joining), persist the new boot counter, restore the engine, and connect to the keeper. Then the loop runs and
//! the listeners start serving; after a join, they first wait for the catalog. A failure before the loop runs leaves
//! everything unchanged.
//!
//! `prepare` acquires what a node needs before it belongs to a cluster. `run` then calls `open`, `serve` and
//! `wind_down`.
//!
//! Tasks: the engine's loop (which owns the engine), the API, the join server, and the servers for blobs, logs and
//! usage. All tasks stop with the node, and the node stops when the loop exits.

mod adapters;
mod address;
mod backups;
pub mod binary;
mod blob_backend;
mod certificates;
mod dns;
mod duplicate_key;
mod error;
mod former;
mod http;
mod interfaces;
mod last_snapshots;
mod ledger;
mod lone;
mod marker_file;
mod modes;
mod notifier;
mod open;
mod options;
mod prepare;
mod proxy_options;
mod run;
mod serve;
pub mod service_manager;
mod settings;
mod signals;
mod wind_down;

use narun_core::layout::Layout;
use narun_crdt::admission::Founding;
use narun_engine::first_rows;
use narun_engine::input::Input;
use narun_gossip::event::NetworkEvent;
use narun_gossip::join;
use narun_node::config::{JoinOptions, StartOptions};
use narun_sys::clock;

use binary::{Process, Successor};
pub use error::RunError;
pub use interfaces::network_addresses;
pub use options::SLOTS_MIN;
use prepare::Prepared;
use run::{Beginning, run};

/// Runs the node of a data directory until it is stopped. An empty directory creates a single-node cluster.
/// Returns the binary that is to take over the process, if there is one.
pub async fn start(options: StartOptions, process: &Process) -> Result<Option<Successor>, RunError> {
    let is_fresh = !Layout::new(&options.data_dir).identity().exists();
    if is_fresh
        && !options.begins_cluster
        && let Some(missing) = marker_file::missing(&options.data_dir)
    {
        return Err(RunError::Missing { dir: options.data_dir, missing });
    }
    let prepared = Prepared::prepare(&options).await?;
    if let Some(gone) = prepared.gone()? {
        former::stop_instances(&prepared.layout).await?;
        return Err(RunError::Gone { gone });
    }
    let (founding, welcome, fresh) = match prepared.cluster()? {
        Some(_) if options.begins_cluster => return Err(RunError::AlreadyMember(prepared.layout.root().to_owned())),
        Some((founding, welcome)) => (founding, welcome, false),
        None => {
            let name = options.name.clone().unwrap_or_else(|| options.name_default.clone());
            let founding = Founding {
                founder: prepared.identity.key(),
                name,
                at: clock::now(),
                nonce: Founding::nonce(random()?),
            };
            prepared.store.write(&first_rows(&founding, None))?;
            (founding, None, true)
        }
    };
    let beginning = if fresh { Beginning::Founded } else { Beginning::Resumed };
    run(prepared, founding, welcome, options, beginning, process).await
}

/// Joins a cluster with a ticket, then runs the node.
pub async fn join(options: JoinOptions, process: &Process) -> Result<Option<Successor>, RunError> {
    let JoinOptions { start: mut options, ticket, progress } = options;
    let mut prepared = Prepared::prepare(&options).await?;
    if prepared.gone()?.is_some() {
        prepared = prepared.with_new_key(&options).await?;
    }
    let own = prepared.cluster()?.map(|(founding, _)| founding);
    let (identity, name) = match &own {
        Some(own) if own.cluster() == ticket.cluster => {
            return Err(RunError::AlreadyMember(prepared.layout.root().to_owned()));
        }
        Some(own) => (lone::next_identity(&prepared, own)?, &own.name),
        None => (prepared.identity.clone(), &options.name_default),
    };
    let name = options.name.as_ref().unwrap_or(name).clone();
    if own.is_some() {
        // The issuer dials its new member at once, and must not find the old key there.
        prepared.transport.stop().await;
    }
    let (welcome, worked) = join::join_patiently(&identity, &ticket, (&name, &prepared.place.told()), progress).await?;
    if own.is_some() {
        prepared = prepared.with_next_identity(&mut options).await?;
        progress("this node has left its own cluster, in which nothing was deployed; its history was moved aside");
    }
    let founding = welcome.founding.clone();
    prepared.store.write(&first_rows(&founding, Some(&welcome)))?;
    // The issuing node may not know this address of its own, so record it like that of any dialled member.
    let reached = NetworkEvent::Reached { node: ticket.maker, addresses: worked };
    // This fails only if the queue is full, and the queue is still empty.
    let _ = prepared.inputs.0.try_send(Input::Network(reached));
    run(prepared, founding, Some(welcome), options, Beginning::Joined, process).await
}

fn random<const N: usize>() -> Result<[u8; N], RunError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(RunError::Random)?;
    Ok(bytes)
}
