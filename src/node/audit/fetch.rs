//! Fetches the audit entries that this node lacks, and serves other members, on `/narun/audit/1`. A shell.
//!
//! A request lists the numbers that its sender has of each node. The response has some of the entries that the sender
//! lacks, newest first, and the sender repeats the request until a response is empty. `sources` selects the members
//! to ask.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt;
use tokio::time::{MissedTickBehavior, interval, sleep};

use narun_core::ids::NodeKey;
use narun_core::shell_error::ShellError;
use narun_engine::view::View;
use narun_gossip::transport::Protocol;
use narun_sys::blocking;

use super::replication::{Gap, Held, Sources, gaps, serving, to_send};
use super::store::Files;
use super::{AuditLog, Entry, RETRY_AFTER};
use crate::logs::serve::StreamError;
use crate::logs::wire::encode;
use crate::peers::{self, Duplex, Peers};

/// The time limit of one request.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);

/// How often a node asks one more member, for the entries of former members: the roster does not show those.
const ASK_IN_TURN_EVERY: Duration = Duration::from_secs(600);

/// A response ends with the entry that takes it past this size, in bytes. It is well below the limit of a frame.
const RESPONSE_LEN: usize = 96 << 10;

type Response = Vec<(NodeKey, Vec<Entry>)>;

impl AuditLog {
    /// Stores the entries of all nodes until this node stops.
    pub async fn fetch_missing(self, members: impl Peers) {
        self.0.node.shows().await;
        let mut views = self.0.node.views();
        let (mut sources, mut turns) = (Sources::new(views.borrow().me.key), interval(ASK_IN_TURN_EVERY));
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        turns.reset();
        let mut wants_details = self.with(|state, _| state.store.lacks_details()).await;
        loop {
            let view = views.borrow_and_update().clone();
            sources.set_up(serving(&view));
            sources.set_gaps(self.gaps().await);
            while let Some(node) = sources.take_next() {
                match self.fetch(&members, node, wants_details).await {
                    Ok(()) => sources.fetched(node),
                    Err(error) => {
                        tracing::debug!(peer = %node.short(), %error, "cannot fetch audit entries");
                        if !error.is_temporary() {
                            sources.fetched(node);
                        }
                    }
                }
                sources.set_gaps(self.gaps().await);
            }
            if wants_details && !sources.up().is_empty() && !sources.has_failed() {
                wants_details = false;
                // After a failure, the next start fetches them again.
                self.with(|state, _| drop(state.store.settle_details())).await;
            }
            let mut nodes = view.nodes.clone();
            let is_news = |new: &Arc<View>| {
                let has_other_nodes = !Arc::ptr_eq(&std::mem::replace(&mut nodes, new.nodes.clone()), &new.nodes);
                !Arc::ptr_eq(&new.audit_entries, &view.audit_entries)
                    || (has_other_nodes && serving(new) != *sources.up())
            };
            tokio::select! {
                news = views.wait_for(is_news).map_ok(drop) => if news.is_err() { return },
                () = sleep(RETRY_AFTER), if sources.has_failed() => {}
                _ = turns.tick() => sources.take_turn(),
            }
            sources.retry();
        }
    }

    /// Stores the entries in the roster. Returns the gaps that remain.
    async fn gaps(&self) -> BTreeSet<Gap> {
        self.with(|state, view| {
            state.take_reported(view);
            gaps(&state.store.held)
        })
        .await
    }

    /// Fetches what this node lacks, or with `wants_details` everything.
    async fn fetch(&self, members: &impl Peers, node: NodeKey, wants_details: bool) -> Result<(), ShellError> {
        let mut known = if wants_details { Held::new() } else { self.with(|state, _| state.store.held.clone()).await };
        loop {
            let call = peers::call(members, node, Protocol::Audit, &known);
            let response: Response = peers::within(ANSWER_WITHIN, call).await?;
            let before = known.clone();
            for (node, entries) in &response {
                entries.iter().for_each(|entry| known.entry(*node).or_default().insert(entry.number));
            }
            if known == before {
                return Ok(());
            }
            let store = self.with(move |state, _| {
                let stored = response.iter().try_for_each(|(node, entries)| {
                    if wants_details {
                        state.store.add_details(*node, entries)?;
                    }
                    state.store.add(*node, entries)
                });
                stored.err().map(ShellError::temporary)
            });
            store.await.map_or(Ok(()), Err)?;
        }
    }

    /// Serves one request.
    pub async fn answer(self: Arc<Self>, stream: impl Duplex) -> Result<(), StreamError> {
        peers::respond(stream, ANSWER_WITHIN, async |theirs: Held| {
            let (ours, files) = (self.with(|state, _| state.store.held.clone()).await, self.0.files.clone());
            Ok(blocking(move || lacking(&files, &ours, &theirs)).await)
        })
        .await
    }
}

/// Some of the entries that are in `ours` and not in `theirs`.
fn lacking(files: &Files, ours: &Held, theirs: &Held) -> Response {
    let (mut response, mut len) = (Response::new(), 0);
    for (node, ranges) in to_send(ours, theirs) {
        let fits = |entry: &Entry| {
            let has_space = len < RESPONSE_LEN;
            len += encode(entry).len();
            has_space
        };
        let entries: Vec<Entry> =
            ranges.into_iter().flat_map(|range| files.read(node, range)).take_while(fits).collect();
        response.extend((!entries.is_empty()).then_some((node, entries)));
    }
    response
}
