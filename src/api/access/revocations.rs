//! Ends the streams, terminals and downloads of a token when it expires or is revoked. A shell.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use narun_node::handle::NodeHandle;
use narun_sys::clock;

/// The longest sleep before an expiry. A step of the wall clock is noticed within this time.
const SLEEP_MAX: Duration = Duration::from_secs(30);

/// The valid tokens that have been used on this listener.
pub(crate) struct Revocations(Arc<Watched>);

struct Watched {
    /// Cancelled when the API stops, which also ends everything.
    ending: CancellationToken,
    by_id: Mutex<BTreeMap<String, CancellationToken>>,
    added: Notify,
}

impl Revocations {
    pub(super) fn start(node: NodeHandle, ending: CancellationToken) -> Self {
        let watched = Arc::new(Watched { ending: ending.clone(), by_id: Mutex::default(), added: Notify::new() });
        tokio::spawn(ending.run_until_cancelled_owned(watched.clone().follow(node)));
        Self(watched)
    }

    /// Returns what is cancelled when the API stops.
    pub(super) fn until_stop(&self) -> CancellationToken {
        self.0.ending.child_token()
    }

    /// Returns what is cancelled when a token ends.
    pub(super) fn watch(&self, id: &str) -> CancellationToken {
        let mut by_id = self.0.by_id();
        if let Some(ended) = by_id.get(id) {
            return ended.clone();
        }
        self.0.added.notify_one();
        by_id.entry(id.to_owned()).or_insert(self.0.ending.child_token()).clone()
    }
}

impl Watched {
    fn by_id(&self) -> MutexGuard<'_, BTreeMap<String, CancellationToken>> {
        self.by_id.lock()
    }

    async fn follow(self: Arc<Self>, node: NodeHandle) {
        let mut views = node.views();
        loop {
            let (tokens, sleep) = {
                let (mut by_id, view, now) = (self.by_id(), node.view(), clock::now());
                let expiry = |id: &str| view.token(id).map(|token| token.expires).filter(|expires| *expires > now);
                by_id.extract_if(.., |id, _| expiry(id).is_none()).for_each(|(_, ended)| ended.cancel());
                let first = by_id.keys().filter_map(|id| expiry(id)).min();
                (view.tokens.clone(), first.map(|first| first.since(now).min(SLEEP_MAX)))
            };
            let changed = async { views.wait_for(|view| !Arc::ptr_eq(&view.tokens, &tokens)).await.is_ok() };
            tokio::select! {
                is_running = changed, if sleep.is_some() => if !is_running { return },
                () = tokio::time::sleep(sleep.unwrap_or_default()), if sleep.is_some() => {}
                () = self.added.notified() => {}
            }
        }
    }
}
