//! Acquires what a node needs before it belongs to a cluster: the data directory, key, database and port. Wiring.

use std::os::unix::net::UnixDatagram;
use std::path::Path;

use nix::sys::prctl;
use tokio::sync::mpsc;

use narun_core::layout::Layout;
use narun_crdt::admission::{Founding, Welcome};
use narun_crdt::trust::Gone;
use narun_engine::input::Input;
use narun_engine::{EngineConfig, Stored};
use narun_gossip::transport::Transport;
use narun_identity::Identity;
use narun_node::config::StartOptions;
use narun_node::lock::DataDirLock;
use narun_node::runtime::INPUTS_MAX;
use narun_node::store::Store;
use narun_sys::{clock, inet};

use crate::address::{self, Place};
use crate::options::Options;
use crate::proxy_options::KeptProxy;
use crate::{RunError, former, modes, random};

/// The resources that a node acquires before it belongs to a cluster.
pub(crate) struct Prepared {
    pub(crate) layout: Layout,
    pub(crate) lock: DataDirLock,
    pub(crate) identity: Identity,
    pub(crate) store: Store,
    pub(crate) stored: Stored,
    pub(crate) transport: Transport,
    pub(crate) place: Place,
    pub(crate) kept: Options,
    /// Keep other nodes of this host from choosing the proxy's ports, which are unbound while no proxy runs.
    pub(crate) port_claims: Vec<UnixDatagram>,
    pub(crate) inputs: (mpsc::Sender<Input>, mpsc::Receiver<Input>),
}

/// Chooses the missing ports of the proxy, and claims all of them.
fn choose_ports(proxy: &mut KeptProxy, listen_port: u16, start: u16) -> Vec<UnixDatagram> {
    let known = proxy.ports().into_iter().filter(|port| *port != 0);
    let mut claims: Vec<_> = known.filter_map(|port| inet::claim(port).ok()).collect();
    proxy.choose_ports(listen_port, start, |port| {
        !inet::is_in_use(port)
            && match inet::claim(port) {
                Ok(claim) => {
                    claims.push(claim);
                    true
                }
                // A sandbox may forbid such sockets.
                Err(error) => error.kind() != std::io::ErrorKind::AddrInUse,
            }
    });
    claims
}

impl Prepared {
    pub(crate) async fn prepare(options: &StartOptions) -> Result<Self, RunError> {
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
        let listen_port = kept.listen_port();
        let port_claims = choose_ports(&mut kept.proxy, listen_port, u16::from_le_bytes(random()?));
        Ok(Self { layout, lock, identity, store, stored, transport, place, kept, port_claims, inputs })
    }

    pub(crate) fn cluster(&self) -> Result<Option<(Founding, Option<Welcome>)>, RunError> {
        EngineConfig::read_cluster(&self.stored).map_err(|error| self.store.damaged(error).into())
    }

    pub(crate) fn gone(&self) -> Result<Option<Gone>, RunError> {
        EngineConfig::read_gone(&self.stored).map_err(|error| self.store.damaged(error).into())
    }

    /// Moves the former membership's files aside and prepares the same data directory with a new key.
    pub(crate) async fn with_new_key(self, options: &StartOptions) -> Result<Self, RunError> {
        let Self { layout, lock, store, transport, port_claims, .. } = self;
        drop(port_claims);
        transport.stop().await;
        drop(store);
        former::put_aside(&layout, clock::now())
            .map_err(|cause| RunError::Former { dir: layout.root().to_owned(), cause })?;
        drop(lock);
        Self::prepare(options).await
    }

    /// Like [`Prepared::with_new_key`], but with the key from `lone`, and with the start options kept.
    pub(crate) async fn with_next_identity(self, options: &mut StartOptions) -> Result<Self, RunError> {
        let Self { layout, lock, store, transport, kept, port_claims, .. } = self;
        drop(port_claims);
        let failed = |cause| RunError::Former { dir: layout.root().to_owned(), cause };
        transport.stop().await;
        drop(store);
        former::put_aside(&layout, clock::now()).map_err(failed)?;
        Store::open(&layout.database())?.write(&[kept.row()])?;
        std::fs::rename(layout.next_identity(), layout.identity()).map_err(failed)?;
        std::fs::File::open(layout.root()).and_then(|dir| dir.sync_all()).map_err(failed)?;
        drop(lock);
        // The cluster knows the port that the system has chosen.
        options.listen = Some(kept.listen);
        Self::prepare(options).await
    }
}

/// Creates the directory with mode 0700 if it is missing, and returns its absolute path.
fn prepare_data_dir(dir: &Path) -> Result<std::path::PathBuf, RunError> {
    use std::os::unix::fs::DirBuilderExt;
    let failed = |cause| RunError::DataDir { dir: dir.to_owned(), cause };
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
    std::fs::canonicalize(dir).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_nodes_of_a_host_choose_different_ports_before_either_binds_them() {
        let (mut first, mut second) = (KeptProxy::default(), KeptProxy::default());
        let _claims = [&mut first, &mut second].map(|proxy| choose_ports(proxy, u16::MAX, 7));
        let (first, second) = (first.ports(), second.ports());
        assert!(first[..3].iter().all(|port| !second.contains(port)), "{first:?} {second:?}");
    }
}
