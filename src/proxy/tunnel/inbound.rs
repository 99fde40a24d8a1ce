//! Serves the links and tunnels of other proxies. Shell.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsStream;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Tunnels;
use super::liveness::TICK;
use super::wire::{self, Beat, Reply, Request, TunnelTarget};
use crate::dial::open_local;
use crate::relay::{carry_connection, reset};
use crate::runs::Lease;
use crate::stream::{Discarding, splice};

/// The time for a handshake and its request.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of connections that have not authenticated yet: those of 16 peers that all open tunnels at full speed.
const HANDSHAKES_MAX: usize = 1_024;

/// A link is closed if a heartbeat is not acknowledged within this many milliseconds.
const UNACKNOWLEDGED_MS_MAX: u32 = 2_000;

/// A caller without a link for this long is unreachable, and no longer delays a stop. A live caller dials again sooner.
const ABSENCE_MAX: Duration = Duration::from_secs(2);

/// A peer that may connect.
#[derive(Default)]
pub(super) struct Caller {
    revoked: CancellationToken,
    /// The number of its open links.
    links: watch::Sender<usize>,
}

impl Caller {
    /// Closes the caller's connections.
    pub(super) fn revoke(&self) {
        self.revoked.cancel();
    }

    /// Lets a lease delay a stop only while the caller is reachable.
    async fn hold(&self, mut lease: Lease) -> Infallible {
        let mut links = self.links.subscribe();
        loop {
            let _ = links.wait_for(|count| *count == 0).await;
            if timeout(ABSENCE_MAX, links.changed()).await.is_err() {
                lease.set_delays_stop(false);
                let _ = links.changed().await;
                lease.set_delays_stop(true);
            }
        }
    }
}

/// The connections that have not authenticated yet. At the limit, the oldest one is closed, so that idle connections
/// of non-members cannot lock members out.
#[derive(Default)]
pub(super) struct Handshakes(Mutex<VecDeque<CancellationToken>>);

impl Handshakes {
    /// Returns the token that ends a handshake, and a guard that frees its place.
    fn begin(&self) -> (CancellationToken, DropGuard) {
        let (mut open, token) = (self.0.lock(), CancellationToken::new());
        open.retain(|token| !token.is_cancelled());
        if open.len() >= HANDSHAKES_MAX {
            open.drain(..1).for_each(|oldest| oldest.cancel());
        }
        open.push_back(token.clone());
        (token.clone(), token.drop_guard())
    }
}

pub(super) async fn serve(tunnels: &Tunnels, handshakes: &Handshakes, socket: TcpStream) -> io::Result<()> {
    let (displaced, place) = handshakes.begin();
    let greeting = timeout(HANDSHAKE_TIMEOUT, Box::pin(greet(tunnels, socket)));
    let Some(greeted) = displaced.run_until_cancelled(greeting).await else { return Ok(()) };
    drop(place);
    let (mut tls, caller, request) = greeted??;
    match request {
        Request::Link => {
            caller.links.send_modify(|count| *count += 1);
            // At the shutdown the link ends, and the caller dials the proxy that has replaced this one.
            let ended = tokio::select! {
                ended = send_beats(tunnels, &mut tls) => ended,
                () = caller.revoked.cancelled() => Ok(()),
                () = tunnels.shared.workers.shutdown.cancelled() => Ok(()),
            };
            // A proxy that is being replaced cannot observe its callers, so it keeps counting their requests.
            if !tunnels.shared.workers.shutdown.is_cancelled() {
                caller.links.send_modify(|count| *count -= 1);
            }
            ended
        }
        Request::Tunnel(target) => carry(tunnels, &caller, &mut tls, &target).await,
    }
}

async fn greet(tunnels: &Tunnels, socket: TcpStream) -> io::Result<(Box<TlsStream<TcpStream>>, Arc<Caller>, Request)> {
    wire::set_options(&socket)?;
    let (key, mut tls) = super::tls(&tunnels.shared)?.accept(socket).await?;
    let caller = tunnels.callers.lock().get(&key).cloned().ok_or(io::ErrorKind::PermissionDenied)?;
    let request = wire::receive(&mut tls).await?;
    Ok((Box::new(tls), caller, request))
}

async fn send_beats(tunnels: &Tunnels, tls: &mut TlsStream<TcpStream>) -> io::Result<()> {
    setsockopt(tls.get_ref().0, sockopt::TcpUserTimeout, &UNACKNOWLEDGED_MS_MAX)?;
    let mut serving = tunnels.serving.subscribe();
    serving.mark_changed();
    loop {
        let has_changed = tokio::select! {
            Ok(()) = serving.changed() => true,
            () = sleep(TICK) => false,
        };
        let beat = Beat { serving: has_changed.then(|| (**serving.borrow_and_update()).clone()) };
        wire::send(tls, &beat).await?;
    }
}

async fn carry(
    tunnels: &Tunnels,
    caller: &Caller,
    tls: &mut TlsStream<TcpStream>,
    target: &TunnelTarget,
) -> io::Result<()> {
    let lease = tunnels.shared.admit(&target.instance, target.run, &target.port, target.is_http);
    let Some((address, lease)) = lease.and_then(|lease| Some((lease.address?, lease))) else {
        return wire::send(tls, &Reply::Refused("the instance is stopping, or does not have the port".into())).await;
    };
    let mut socket = match open_local(address).await {
        Ok(socket) => socket,
        Err(failed) => return wire::send(tls, &Reply::Refused(failed.detail)).await,
    };
    wire::send(tls, &Reply::Opened).await?;
    let carried = async {
        if !target.is_http {
            return carry_connection(tls, &mut socket, lease).await;
        }
        let mut program = Discarding::new(&mut socket);
        tokio::select! {
            ended = splice(tls, &mut program, None) => ended,
            never = caller.hold(lease) => match never {},
        }
    };
    let ended = caller.revoked.run_until_cancelled(carried).await;
    let ended = ended.unwrap_or_else(|| Err(io::ErrorKind::PermissionDenied.into()));
    // The TLS connection ends without `close_notify`, which the caller takes for a reset.
    ended.inspect_err(|_| reset(&socket))
}
