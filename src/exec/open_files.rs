//! This process's open file limit. Shell.
//!
//! The usual soft limit of 1,024 protects programs that use select(2), which breaks on higher numbers (getrlimit(2)).
//! The node and the keeper do not use it, and raise their soft limit to the hard limit. Instances get the node's
//! original limit.

use std::sync::OnceLock;

use nix::sys::resource::{Resource, getrlimit, rlim_t, setrlimit};

/// The soft and hard limits before [`raise`].
static BEFORE: OnceLock<(rlim_t, rlim_t)> = OnceLock::new();

/// Raises the soft limit to the hard limit, and returns the original limits.
pub fn raise() -> nix::Result<(rlim_t, rlim_t)> {
    let before = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, before.1, before.1)?;
    Ok(*BEFORE.get_or_init(|| before))
}

/// Restores the original limit, in a child before exec. Does not allocate or lock.
pub(crate) fn restore() -> nix::Result<()> {
    match BEFORE.get() {
        Some((soft, hard)) => setrlimit(Resource::RLIMIT_NOFILE, *soft, *hard),
        None => Ok(()),
    }
}
