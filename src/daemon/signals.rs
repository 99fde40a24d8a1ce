//! The signals and requests that stop a node. Shell.

use futures::FutureExt;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use crate::binary::Successor;
use crate::service_manager;

/// What to stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    /// Only the node. Its instances stay with the keeper (SIGTERM, for a restart or an upgrade).
    NodeOnly,
    /// Only the node, whose process then executes a [`Successor`].
    Replaced,
    /// Instances, keepers and node (Ctrl-C, `narun stop`, SIGTERM while the host shuts down).
    Everything,
}

impl Ending {
    /// Stops the instances too if the host is shutting down. systemd would otherwise send them SIGTERM only after the
    /// network and the file systems are gone, and kill them regardless of their grace periods.
    pub(crate) async fn on_this_host(self) -> Self {
        if self == Self::NodeOnly && service_manager::host_is_stopping().await { Self::Everything } else { self }
    }

    /// The description for the log.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::NodeOnly => "node only; the keeper holds the instances",
            Self::Replaced => "node only, to restart it; the keeper holds the instances",
            Self::Everything => "instances, keeper and node",
        }
    }
}

/// The stop triggers: SIGTERM, SIGINT, the API's stop request and the engine's request for a successor. They are
/// captured from the moment of creation.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    stop_asked: mpsc::Receiver<()>,
    successor_asked: mpsc::Receiver<Successor>,
    successor: Option<Successor>,
    is_stop_asked: bool,
}

impl Signals {
    pub(crate) fn listen(stop_asked: mpsc::Receiver<()>, successor_asked: mpsc::Receiver<Successor>) -> Self {
        let (terminate, interrupt) = (listen(SignalKind::terminate()), listen(SignalKind::interrupt()));
        Self { terminate, interrupt, stop_asked, successor_asked, successor: None, is_stop_asked: false }
    }

    /// Waits for the first trigger.
    pub(crate) async fn wait(&mut self) -> Ending {
        tokio::select! {
            _ = self.terminate.recv() => Ending::NodeOnly,
            _ = self.interrupt.recv() => Ending::Everything,
            Some(()) = self.stop_asked.recv() => {
                self.is_stop_asked = true;
                Ending::Everything
            }
            Some(successor) = self.successor_asked.recv() => {
                self.successor = Some(successor);
                Ending::Replaced
            }
        }
    }

    /// Whether the stop has come through the API.
    pub(crate) fn is_stop_asked(&self) -> bool {
        self.is_stop_asked
    }

    pub(crate) fn has_successor(&self) -> bool {
        self.successor.is_some()
    }

    /// The requested successor, unless the node was told to stop while it wound down.
    pub(crate) fn into_successor(mut self) -> Option<Successor> {
        let successor = self.successor.take();
        successor.filter(|_| self.wait().now_or_never().is_none())
    }
}

fn listen(kind: SignalKind) -> Signal {
    signal(kind).expect("SIGTERM and SIGINT can be listened for on every Linux")
}
