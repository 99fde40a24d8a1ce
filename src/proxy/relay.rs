//! Relays the TCP connections of local instances to the services that they address. Shell.
//!
//! A connection has no idle limit. A half-close is passed on, and so is a reset. While its last bytes came from the
//! client, a connection counts as an open request. It is closed if it stays quiet after the instance's stop signal.

use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use narun_core::ids::ServiceName;
use narun_core::traffic::{Port, Table};
use nix::sys::socket::{SockaddrIn, getsockopt, setsockopt, sockopt};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use crate::dial;
use crate::runs::Lease;
use crate::shared::Shared;
use crate::stream::{Io, splice_observed};
use crate::tunnel::Tunnels;
use crate::workers::Accepted;

/// How long a connection waits for a table that knows its target. A node sends the table within milliseconds.
const TABLE_WAIT: Duration = Duration::from_secs(2);

/// How long a connection may be quiet after the stop signal. PostgreSQL, for one, waits for its clients to leave, and
/// would be killed after the default grace period of 10 s.
const QUIET_MAX: Duration = Duration::from_secs(3);

/// Finds the service and the port that a connection addresses.
type Resolve = fn(&Table, &TcpStream) -> Option<(ServiceName, Port)>;

/// Serves the addresses of `connect` until the shutdown.
pub(crate) async fn serve_connect(shared: Arc<Shared>, tunnels: Arc<Tunnels>, listener: TcpListener) {
    serve(shared, tunnels, listener, false, |table, client| {
        let SocketAddr::V4(local) = client.local_addr().ok()? else { return None };
        let address = table.addresses.get(local.ip())?;
        Some((address.service.clone(), address.port.clone()))
    })
    .await;
}

/// Serves the names in the networks of instances until the shutdown.
pub(crate) async fn serve_names(shared: Arc<Shared>, tunnels: Arc<Tunnels>, listener: TcpListener) {
    serve(shared, tunnels, listener, true, |table, client| {
        let original = original_destination(client)?;
        Some((table.names.get(original.ip())?.clone(), Port::Number(original.port())))
    })
    .await;
}

/// Makes the socket send a reset when it is closed, so that its peer does not take a failure for the end of the data.
pub(crate) fn reset(socket: &TcpStream) {
    let _ = setsockopt(socket, sockopt::Linger, &libc::linger { l_onoff: 1, l_linger: 0 });
}

async fn serve(
    shared: Arc<Shared>,
    tunnels: Arc<Tunnels>,
    listener: TcpListener,
    takes_starting: bool,
    resolve: Resolve,
) {
    let for_connections = shared.clone();
    let serve = move |Accepted { mut stream, .. }: Accepted| async move {
        if relay(&for_connections, &tunnels, &mut stream, takes_starting, resolve).await.is_none() {
            reset(&stream);
        }
    };
    shared.workers.accept(listener, serve).await;
}

async fn relay(
    shared: &Shared,
    tunnels: &Tunnels,
    client: &mut TcpStream,
    takes_starting: bool,
    resolve: Resolve,
) -> Option<()> {
    let (service, port) = target(shared, client, resolve).await?;
    let (lease, mut backend) = Box::pin(dial::connect(shared, tunnels, &service, &port, takes_starting)).await.ok()?;
    let ended = carry_connection(client, &mut backend, lease).await;
    ended.inspect_err(|_| backend.socket().into_iter().for_each(reset)).ok()
}

/// Copies between a client and the run of a lease.
pub(crate) async fn carry_connection(client: &mut dyn Io, backend: &mut dyn Io, mut lease: Lease) -> io::Result<()> {
    let (run, has_moved, awaits_response) = (lease.run.clone(), AtomicBool::new(false), AtomicBool::new(false));
    let moved = |from_client| {
        lease.set_delays_stop(from_client);
        awaits_response.store(from_client, Relaxed);
        has_moved.store(true, Relaxed);
    };
    let quiet = async {
        run.signalled.cancelled().await;
        loop {
            has_moved.store(false, Relaxed);
            Box::pin(tokio::time::sleep(QUIET_MAX)).await;
            if !has_moved.load(Relaxed) && !awaits_response.load(Relaxed) && !run.is_serving() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        ended = splice_observed(client, backend, None, moved) => return ended,
        () = quiet => {}
    }
    client.shutdown().await
}

/// A new run can connect before the table that lists it has arrived, so an unknown target is waited for.
async fn target(shared: &Shared, client: &TcpStream, resolve: Resolve) -> Option<(ServiceName, Port)> {
    let mut snapshots = shared.snapshots();
    let found = async {
        loop {
            if let Some(found) = resolve(&snapshots.borrow_and_update().table, client) {
                return Some(found);
            }
            snapshots.changed().await.ok()?;
        }
    };
    tokio::time::timeout(TABLE_WAIT, found).await.ok()?
}

/// The address to which the client connected, before nftables redirected the connection.
fn original_destination(client: &TcpStream) -> Option<SocketAddrV4> {
    getsockopt(client, sockopt::OriginalDst).ok().map(|address| SockaddrIn::from(address).into())
}
