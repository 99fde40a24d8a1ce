//! A port of this computer that leads to a node's web UI over SSH. Shell.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use tokio::net::TcpListener;

use crate::console::failure::Failure;
use crate::console::output::note;
use crate::ssh::relay::Ssh;

pub(super) struct Tunnel {
    listener: TcpListener,
    /// The address of the web UI on the node's host.
    remote: SocketAddr,
    relay: Arc<Ssh>,
}

impl Tunnel {
    /// `url` is the page as the node's host sees it. Also returns its URL for this computer.
    pub(super) async fn open(relay: Arc<Ssh>, url: &str) -> Result<(Self, String), Failure> {
        let (scheme, remote) = url.trim_end_matches('/').split_once("://").unwrap_or_default();
        let remote = remote.parse().map_err(|_| Failure::failed(format!("`{url}` is not an address of the node")))?;
        let failed = |error| Failure::failed(format!("cannot open a local port for the web UI: {error}"));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(failed)?;
        let url = format!("{scheme}://{}/", listener.local_addr().map_err(failed)?);
        Ok((Self { listener, remote, relay }, url))
    }

    /// Relays connections until Ctrl-C.
    pub(super) async fn serve(self) -> Result<(), Failure> {
        note("the web UI is relayed over SSH until Ctrl-C");
        let mut interrupt = std::pin::pin!(tokio::signal::ctrl_c());
        loop {
            let (mut browser, _) = tokio::select! {
                accepted = self.listener.accept() => accepted.map_err(Failure::failed)?,
                _ = &mut interrupt => return Ok(()),
            };
            let (relay, remote) = (self.relay.clone(), self.remote);
            tokio::spawn(async move {
                let mut node =
                    relay.web_ui(remote).await.inspect_err(|error| note(format!("warning: {error}"))).ok()?;
                tokio::io::copy_bidirectional(&mut browser, &mut node).await.ok()
            });
        }
    }
}
