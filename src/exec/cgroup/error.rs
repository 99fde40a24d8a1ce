//! Cgroup errors.

use std::io;
use std::path::PathBuf;

use narun_sys::cause::why;

use super::SWEEP_WAIT_MAX;
use super::hierarchy::Controller;

/// Cgroups are unavailable, or an operation on a cgroup failed.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    #[error("cannot read `{path}`: {}", why(cause))]
    Read { path: PathBuf, cause: io::Error },
    #[error("no cgroup2 file system is mounted")]
    NotMounted,
    #[error("`{0}` has no `cgroup.kill`: the kernel is older than 5.14")]
    NoKill(PathBuf),
    #[error("cannot create the cgroup `{path}`: {}", why(cause))]
    Make { path: PathBuf, cause: io::Error },
    #[error("cannot move a process into the cgroup `{path}`: {}", why(cause))]
    Enter { path: PathBuf, cause: io::Error },
    /// The test of whether processes can be moved at all failed.
    #[error("cannot move a process into a new cgroup: {}", why(cause))]
    Probe { cause: io::Error },
    #[error("cannot limit {controller}: cannot write `{value}` to `{path}`: {}", why(cause))]
    Set { controller: Controller, path: PathBuf, value: String, cause: io::Error },
    /// No hierarchy that this keeper can use has the controller.
    #[error("cannot limit {controller}: {reason}")]
    NoController {
        controller: Controller,
        /// The reason, with a hint where useful.
        reason: String,
    },
    #[error("cannot use `cgroupParent: {parent}`: {reason}")]
    NoParent { parent: String, reason: String },
    /// A limit that this keeper cannot set because it has no cgroups at all.
    #[error(
        "{0}\nhint: start the node in a delegated cgroup, as with `systemd-run --user --scope -p Delegate=yes narun \
         start`, or set `enforce: best-effort` to run without the limit"
    )]
    NotDelegated(Box<Self>),
    #[error("cannot kill the processes of the cgroup `{path}`: {}", why(cause))]
    Kill { path: PathBuf, cause: io::Error },
    #[error("the processes of the cgroup `{0}` did not exit within {SWEEP_WAIT_MAX:?} of being killed")]
    Stuck(PathBuf),
    #[error("cannot remove the cgroup `{path}`: {}", why(cause))]
    Remove { path: PathBuf, cause: io::Error },
    /// The record of the base cgroups cannot be written.
    #[error("cannot write `{path}`: {}", why(cause))]
    Record { path: PathBuf, cause: io::Error },
}
