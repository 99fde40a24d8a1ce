//! Points OpenTofu or Terraform at a state in the cluster, and saves what the tool could not. Shell.
//!
//! Invariant: a step whose changes may be missing from the state ends with the lock of an apply. The ledger then marks
//! the state as incomplete, so the mark needs no request from a step that is in trouble. The tool would release that
//! lock even after a failed write, so it gets no unlock address. The step releases the lock once the tool has exited
//! cleanly and any `errored.tfstate` is stored.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use narun_core::shell_error::ShellError;

use super::relay::Relay;
use crate::program::Signals;
use crate::{say, warn};

/// Where the tool leaves a state that it could not save.
pub(super) const ERRORED_FILE: &str = "errored.tfstate";

/// Without this variable, the tool keeps the lock when it exits.
pub(super) const UNLOCK_VARIABLE: &str = "TF_HTTP_UNLOCK_ADDRESS";

/// How often the tool repeats a request. With its backoff, that bridges about five minutes without a node or a quorum.
const RETRIES_MAX: &str = "15";

/// The interval at which the step repeats a request.
const RETRY_EVERY: Duration = Duration::from_secs(2);

/// How long the step tries to store [`ERRORED_FILE`]: long enough for an operator to free a disk or restart a node.
const RESCUED_WITHIN: Duration = Duration::from_secs(3_600);

/// How long the step tries to release or take the lock, which is about as long as the tool does.
const LOCKED_WITHIN: Duration = Duration::from_secs(300);

/// Starts the relay, and adds the variables that select it.
pub(super) fn connect(
    name: &str,
    token: String,
    variables: &mut BTreeMap<String, String>,
) -> Result<Relay, ShellError> {
    let relay = Relay::start(name, token.clone())?;
    let lock = format!("{}/lock", relay.url());
    let settings = [
        ("ADDRESS", format!("{}/content", relay.url())),
        ("LOCK_ADDRESS", lock.clone()),
        ("UPDATE_METHOD", "POST".to_owned()),
        ("LOCK_METHOD", "POST".to_owned()),
        ("UNLOCK_METHOD", "DELETE".to_owned()),
        ("USERNAME", "step".to_owned()),
        ("PASSWORD", token),
        ("RETRY_MAX", RETRIES_MAX.to_owned()),
    ];
    variables.extend(settings.map(|(name, value)| (format!("TF_HTTP_{name}"), value)));
    variables.insert(UNLOCK_VARIABLE.to_owned(), lock);
    Ok(relay)
}

/// Watches for [`ERRORED_FILE`]. A repository or a workspace may already have an old one.
pub(super) struct Errored {
    path: PathBuf,
    before: Option<Vec<u8>>,
}

impl Errored {
    pub(super) fn watch(dir: &Path) -> Self {
        let path = dir.join(ERRORED_FILE);
        Self { before: fs::read(&path).ok(), path }
    }

    /// The content of the file, if the tool has written it since.
    pub(super) fn left(&self) -> Option<Vec<u8>> {
        fs::read(&self.path).ok().filter(|content| Some(content) != self.before.as_ref())
    }
}

/// The requests of a step after its tool has exited.
pub(super) struct Closing<'a> {
    pub(super) relay: &'a Relay,
    pub(super) signals: &'a mut Signals,
    /// How long a request is still repeated once the step is asked to stop.
    pub(super) grace: Duration,
}

impl Closing<'_> {
    /// Stores the state that the tool could not save, if it has left one. Returns false if that state is lost.
    pub(super) fn rescue(&mut self, errored: &Errored) -> bool {
        let Some(state) = errored.left() else { return true };
        say(&format!("storing `{ERRORED_FILE}`"));
        match self.repeat(RESCUED_WITHIN, |relay| relay.rescue(&state)) {
            Ok(200) => say("the state is saved"),
            Ok(409 | 423) => warn("the state is kept as an unsaved version; see `narun status`"),
            refused => {
                let why = described(refused);
                warn(&format!("`{ERRORED_FILE}` was not stored: {why}; list it in `artifacts` to keep it next time"));
                return false;
            }
        }
        // The file has the state's secrets, and a workspace outlives the step.
        let _ = fs::remove_file(&errored.path);
        true
    }

    /// Releases the step's lock, which confirms that the state is complete.
    pub(super) fn release(&mut self) {
        match self.repeat(LOCKED_WITHIN, Relay::unlock) {
            Ok(200) => {}
            failed => warn(&format!("the state is saved, but will be marked as incomplete: {}", described(failed))),
        }
    }

    /// Takes the lock of an apply, after a script's tool has released its own.
    pub(super) fn mark_incomplete(&mut self) {
        match self.repeat(LOCKED_WITHIN, Relay::lock_for_apply) {
            Ok(200) => {}
            failed => warn(&format!("cannot mark the state as incomplete: {}", described(failed))),
        }
    }

    /// Repeats a request while the node is unreachable or unavailable.
    fn repeat(&mut self, within: Duration, request: impl Fn(&Relay) -> io::Result<u16>) -> io::Result<u16> {
        let mut until = Instant::now() + within;
        loop {
            let status = request(self.relay);
            if matches!(status, Ok(..500)) || until <= Instant::now() || self.signals.is_hurried {
                return status;
            }
            if self.signals.is_asked_to_end(Instant::now() + RETRY_EVERY) {
                until = until.min(Instant::now() + self.grace);
            }
        }
    }
}

fn described(status: io::Result<u16>) -> String {
    match status {
        Ok(status) => format!("the node has responded with status {status}"),
        Err(error) => format!("cannot reach the node: {error}"),
    }
}
