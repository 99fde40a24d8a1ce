//! Authorizes the keeper's clients: only processes of the same user that are not instances. Shell.
//!
//! The descendants of all keepers are refused. A keeper before 0.13.0 recognizes the instances of other keepers only by
//! their cgroup or PID namespace.

use std::os::fd::AsFd;
use std::path::Path;

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd;

/// Why a connection is refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerError {
    #[error("cannot get the peer's credentials: {0}")]
    Unknown(nix::Error),
    #[error("the peer is user {theirs}, expected {ours}")]
    User { ours: u32, theirs: u32 },
    #[error(transparent)]
    Foreign(#[from] crate::peer::PeerError),
}

/// Checks the peer of a connection. Must be called in a keeper of `data_dir`.
pub(super) fn check(socket: impl AsFd, data_dir: &Path) -> Result<(), PeerError> {
    let peer = getsockopt(&socket, PeerCredentials).map_err(PeerError::Unknown)?;
    let ours = unistd::geteuid().as_raw();
    if peer.uid() != ours {
        return Err(PeerError::User { ours, theirs: peer.uid() });
    }
    let mut keepers = super::pids(data_dir);
    // On a full disk, this keeper's PID may not be recorded.
    keepers.push(unistd::getpid().as_raw());
    Ok(crate::peer::check(peer.pid(), &keepers)?)
}
