//! What `stop`, `leave`, `backup` and `restore` do with the data directory of a node that does not run. Shell.
//!
//! A client has no such directory.

pub(crate) use system::*;

/// Why a client refuses a command.
pub(crate) const CLIENT_ONLY: &str = "this build of narun is only a client";

#[cfg(node)]
mod system {
    pub(crate) use narun_exec::keeper::client::end_keepers;
    pub(crate) use narun_exec::keeper::lives as keeper_lives;
    pub(crate) use narun_node::backup::{copy_stopped, ended_membership, restore};
}

#[cfg(not(node))]
mod system {
    use std::path::Path;

    use super::CLIENT_ONLY;

    pub(crate) fn keeper_lives(_: &Path) -> bool {
        false
    }

    pub(crate) async fn end_keepers(_: &Path) -> Result<(), &'static str> {
        Err(CLIENT_ONLY)
    }

    pub(crate) async fn copy_stopped(_: &Path, _: &Path) -> Result<usize, &'static str> {
        Err(CLIENT_ONLY)
    }

    pub(crate) fn restore(_: &Path, _: &Path) -> Result<(), &'static str> {
        Err(CLIENT_ONLY)
    }

    pub(crate) fn ended_membership(_: &Path) -> Option<String> {
        None
    }
}
