//! Runs processes on this host.
//!
//! Pure modules:
//! - `usage`: resource usage
//! - `shebang`: parses the first line of scripts
//!
//! Shells:
//! - `keeper`: the process that owns all instances, and its client
//! - `launch`: the launch sequence, whose steps are in `sandbox` and whose last step is `program`
//! - `checks`: dry runs of a start
//! - `park`: holds a prepared run before its exec
//! - `probe`: health checks of a running program
//! - `cgroup` and `namespace`: track a whole process tree; `cgroup` also limits it
//! - `clone`, `borrow`, `ignored`, `forget`, `resident` and `pidfd`: the system calls under these
//! - `forward`: forwards ports from a program without a network to the host
//! - `network`: gives a program its own network, with a link to the host
//! - `logs`: stores output
//! - `peer`: distinguishes instances from legitimate clients of narun
//! - `cause`: formats system errors
//!
//! The lifecycle of an instance:
//!
//! ```text
//!   engine    supervisor: the instance is desired, and its binary is present and verified --> LaunchPlan
//!   node      KeeperClient resolves the user name, rehashes a changed binary, and sends the plan to the keeper
//!   keeper    opens the log, creates and limits cgroups (cgroup), creates pipes, and starts a child with one
//!             clone3: in borrowed memory (borrow), or as a fork of the spawner into its cgroup and namespaces
//!     child   run_order: file descriptors, session, cgroups, network, mounts, working directory, rlimits, user,
//!             capabilities, no_new_privs, Landlock, seccomp, exec (sandbox/mod.rs lists the threat for each step)
//!   keeper    reports Launched with the enforced confinement, logs output, and forwards ports; on exit, reaps the
//!             child, kills the rest of its tree, drains the pipes, counts OOM kills, removes the cgroups --> Exited
//!   engine    supervisor: restarts after a backoff, or finishes, according to the restart policy;
//!             the keeper may forget the exit only after it is in the roster (Acknowledge)
//! ```
//!
//! Each launch step has its own error, which `service info` and `narun why` show verbatim. The node may die at any
//! point: the keeper's table holds the state until it is back. If the keeper dies, all instances die with it and are
//! restarted.

pub(crate) mod plain_step;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub(crate) mod shebang;
/// Support for programs written for systemd.
pub mod systemd;
pub mod terminal;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub mod usage;
#[cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]
pub(crate) mod wrapper;

pub mod inspect;
pub mod keeper;
pub mod logs;

pub(crate) mod borrow;
pub mod cgroup;
pub(crate) mod checks;
pub(crate) mod clone;
pub mod ends;
pub(crate) mod first;
pub(crate) mod forget;
pub(crate) mod forward;
pub(crate) mod ignored;
pub(crate) mod launch;
pub(crate) mod namespace;
pub(crate) mod network;
pub mod open_files;
pub mod own_file;
pub(crate) mod park;
pub mod peer;
pub(crate) mod pidfd;
pub(crate) mod probe;
pub mod proc;
pub(crate) mod program;
pub mod replace;
pub mod resident;
pub(crate) mod sandbox;
pub(crate) mod shortcut;
pub(crate) mod tree_usage;
pub(crate) mod verified;

pub use network::{OUTSIDE_PREFIX, blocked_traffic};
pub use sandbox::identity::{check_user, is_privileged_user};
