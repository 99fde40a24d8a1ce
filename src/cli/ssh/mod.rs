//! Reaches hosts with the user's own `ssh`, so that their configuration, agent and host key checks apply.
//!
//! `process` runs a command there as root. `relay` uses it to run `narun relay`, which is in `serve`. Both ends speak
//! HTTP/2 over the command's input and output, and each `CONNECT` request is one connection to the node. A command thus
//! logs in once, however many requests and streams it has, and needs no forwarding in `sshd`.

pub(crate) mod destination;
pub(crate) mod process;
pub(crate) mod relay;
#[cfg(node)]
pub(crate) mod serve;

/// What a command prints once it runs. A login script may print anything before it.
pub(crate) const READY: &str = "narun-ready";

/// The data directory of a node that runs as root.
pub(crate) const SYSTEM_DATA_DIR: &str = "/var/lib/narun";

/// The authority of a `CONNECT` request for the node's socket. Any other is the address of its HTTP listener.
const API: &str = "api:1";

/// The flow control windows of a stream and of all streams. One stream can fill 1 Gbit/s at 30 ms, and a few whose
/// readers have stalled do not block the others.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 64 << 20;
