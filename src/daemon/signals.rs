//! The signals and requests that stop a node. Shell.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

/// What to stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    /// Only the node. Its instances stay with the keeper (SIGTERM, for a restart or an upgrade).
    NodeOnly,
    /// Instances, keeper and node (Ctrl-C, `narun stop`).
    Everything,
}

impl Ending {
    /// The description for the log.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::NodeOnly => "node only; the keeper holds the instances",
            Self::Everything => "instances, keeper and node",
        }
    }
}

/// The stop triggers: SIGTERM, SIGINT and the API's stop request. They are captured from the moment of creation.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    stop_asked: mpsc::Receiver<()>,
}

impl Signals {
    pub(crate) fn listen(stop_asked: mpsc::Receiver<()>) -> Self {
        Self { terminate: listen(SignalKind::terminate()), interrupt: listen(SignalKind::interrupt()), stop_asked }
    }

    /// Waits for the first trigger.
    pub(crate) async fn wait(mut self) -> Ending {
        tokio::select! {
            _ = self.terminate.recv() => Ending::NodeOnly,
            _ = self.interrupt.recv() => Ending::Everything,
            Some(()) = self.stop_asked.recv() => Ending::Everything,
        }
    }
}

/// The timeout for `systemctl is-system-running`.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// Whether the host is shutting down, according to systemd.
pub(crate) async fn host_is_stopping() -> bool {
    let asked = Command::new("systemctl").arg("is-system-running").stdin(Stdio::null()).kill_on_drop(true).output();
    match tokio::time::timeout(ANSWERS_WITHIN, asked).await {
        Ok(Ok(answer)) => answer.stdout.trim_ascii() == b"stopping",
        // The host may have a different service manager, or none.
        _ => false,
    }
}

fn listen(kind: SignalKind) -> Signal {
    signal(kind).expect("SIGTERM and SIGINT can be listened for on every Linux")
}
