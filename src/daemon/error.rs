//! Why a node could not start, or had to stop.

use std::net::SocketAddr;

use narun_blobs::store::BlobError;
use narun_core::ids::NodeName;
use narun_core::refusal::Refusal;
use narun_crdt::trust::Gone;
use narun_exec::keeper::client::ClientError;
use narun_gossip::join::JoinError;
use narun_gossip::transport::{Displaced, TransportError};
use narun_identity::IdentityError;
use narun_ledger::raft::Stopped;
use narun_node::lock::LockError;
use narun_node::shells::DiskError;
use narun_node::store::StoreError;
use narun_secrets::vault::VaultError;
use narun_sys::cause::{why, why_not_bound};
use narun_sys::socket::SocketError;

use crate::{former, http};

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
    #[error("cannot serve DNS on {address}: {}", why_not_bound(address.port(), cause))]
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
    /// A node that was started alone would lose something by joining another cluster.
    #[error(
        "the data directory {dir} holds a cluster of its own, and joining another would discard {held}\n\
         run it with `narun start` and delete or unset these first, or join with another directory by `--data-dir`"
    )]
    NotEmpty { dir: std::path::PathBuf, held: String },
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
    /// The node has stopped for a restart, and no binary can be executed.
    #[error("cannot restart the node: {}", why(.0))]
    Replace(std::io::Error),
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
