//! Fetches one blob from members. Shell.
//!
//! A fetch gets the manifest from a holder, opens the part, and follows the actions of a [`Download`] until no piece is
//! missing. Verified pieces are kept, so the next fetch requests only the rest, even after a restart.

mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, interval, sleep};

use narun_core::ids::{BlobHash, NodeKey};

use self::source::Source;
use crate::exchange::Exchange;
use crate::manifest::Manifest;
use crate::part::Part;
use crate::plan::Urgency;
use crate::store::BlobError;
use crate::streaming;
use crate::swarm::{Action, Download, Event, Fault, Outcome, Request, TICK};

/// How long to wait for a holder before also requesting the manifest from the next one.
const NEXT_HOLDER_AFTER: Duration = Duration::from_secs(1);

/// Capacity of the queue of source events. Streams are not read while the queue is full.
const EVENTS_MAX: usize = 256;

/// Why a blob could not be fetched. Verified pieces are kept.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// No member provided the complete blob.
    #[error("no member provided blob {}: {}", hash.short(), listed(faults))]
    NoSource {
        hash: BlobHash,
        /// The nodes that were tried, each with its failure.
        faults: Vec<(NodeKey, Fault)>,
    },
    /// This node cannot store the blob.
    #[error(transparent)]
    Here(#[from] BlobError),
    /// The blob is not needed any more, or the node is stopping.
    #[error("the fetch was cancelled")]
    Stopped,
}

fn listed(faults: &[(NodeKey, Fault)]) -> String {
    if faults.is_empty() {
        return "no node is known to have it".to_owned();
    }
    faults.iter().map(|(node, fault)| format!("node {} {fault}", node.short())).collect::<Vec<_>>().join("; ")
}

/// The inputs of a fetch that can change while it runs.
#[derive(Clone, Debug)]
pub(crate) struct Order {
    pub(crate) holders: BTreeSet<NodeKey>,
    /// Nodes that are fetching the blob from this node.
    pub(crate) peers: BTreeSet<NodeKey>,
    pub(crate) urgency: Urgency,
    pub(crate) is_cancelled: bool,
}

/// On success, the blob is complete, verified and durable.
pub(crate) async fn fetch(
    exchange: &Arc<Exchange>,
    hash: BlobHash,
    size: u64,
    orders: watch::Receiver<Order>,
) -> Result<(), FetchError> {
    if exchange.store.has(&hash) {
        return Ok(());
    }
    let seed = getrandom::u64().unwrap_or_default();
    let fetch = Fetch { exchange, hash, size, orders: orders.clone(), faults: Vec::new(), seed };
    let mut faults = match fetch.in_pieces().await {
        Err(FetchError::NoSource { faults, .. }) => faults,
        ended => return ended,
    };
    for (node, fault) in faults.iter_mut().filter(|(_, fault)| *fault == Fault::Older) {
        match streaming::fetch(exchange, *node, hash, size, &orders).await? {
            Ok(()) => return Ok(()),
            Err(found) => *fault = found,
        }
    }
    Err(FetchError::NoSource { hash, faults })
}

struct Fetch<'a> {
    exchange: &'a Arc<Exchange>,
    hash: BlobHash,
    size: u64,
    orders: watch::Receiver<Order>,
    /// Holders that failed to provide the manifest.
    faults: Vec<(NodeKey, Fault)>,
    seed: u64,
}

impl Fetch<'_> {
    async fn in_pieces(mut self) -> Result<(), FetchError> {
        let (hash, size, began) = (self.hash, self.size, Instant::now());
        let manifest = match Manifest::implied(hash, size) {
            Some(manifest) => manifest,
            None => self.manifest().await?,
        };
        let part = self.exchange.store.open_part(manifest).await?;
        let missing = part.missing_len();
        self.exchange.share(&part);
        let urgency = self.orders.borrow().urgency;
        if urgency == Urgency::ToRun {
            part.copy_early().await;
        }
        self.download(&part).await?;
        part.finish().await?;
        tracing::info!(blob = %hash.short(), size, moved = missing, ms = began.elapsed().as_millis(), "fetched");
        Ok(())
    }

    /// Requests the manifest from one holder after another, without cancelling slow requests.
    async fn manifest(&mut self) -> Result<Manifest, FetchError> {
        let (exchange, hash, size) = (self.exchange, self.hash, self.size);
        let (mut asked, mut answers) = (BTreeSet::new(), FuturesUnordered::new());
        loop {
            let others: Vec<NodeKey> = self.orders.borrow().holders.difference(&asked).copied().collect();
            if let Some(&node) = others.get(self.seed as usize % others.len().max(1)) {
                asked.insert(node);
                answers.push(async move { (node, source::manifest(exchange, node, hash, size).await) });
            }
            tokio::select! {
                answer = answers.next() => match answer {
                    Some((_, Ok(manifest))) => return Ok(manifest),
                    Some((node, Err(fault))) => self.faults.push((node, fault)),
                    None => return Err(FetchError::NoSource { hash, faults: std::mem::take(&mut self.faults) }),
                },
                () = sleep(NEXT_HOLDER_AFTER) => {}
            }
        }
    }

    async fn download(&mut self, part: &Arc<Part>) -> Result<(), FetchError> {
        let mut download = Download::new(self.size, &part.here().borrow(), self.seed);
        let (reports, mut events) = mpsc::channel(EVENTS_MAX);
        let (mut sources, mut ticks, began) = (BTreeMap::new(), interval(TICK), Instant::now());
        self.follow_order(&mut download, Duration::ZERO);
        for (node, fault) in self.faults.drain(..) {
            download.apply(Duration::ZERO, node, Event::Failed(fault));
        }
        // An upload may store the blob in the meantime.
        while !self.exchange.store.has(&self.hash) {
            let now = began.elapsed();
            for (node, action) in download.settle(now) {
                match action {
                    Action::Connect => {
                        sources
                            .insert(node, Source::connect(self.exchange.clone(), node, part.clone(), reports.clone()));
                    }
                    Action::Get { piece, insists } => {
                        sources[&node].ask(Request::Get { portion: part.wanted(piece), insists });
                    }
                    Action::Disconnect => drop(sources.remove(&node)),
                }
            }
            match download.outcome(now) {
                Some(Outcome::Complete) => break,
                Some(Outcome::Failed(faults)) => return Err(FetchError::NoSource { hash: self.hash, faults }),
                None if self.orders.borrow().is_cancelled => return Err(FetchError::Stopped),
                None => {}
            }
            let mut batch = Vec::new();
            tokio::select! {
                _ = events.recv_many(&mut batch, EVENTS_MAX) => {}
                Ok(()) = self.orders.changed() => self.follow_order(&mut download, began.elapsed()),
                _ = ticks.tick() => {}
            }
            for (node, event) in batch {
                download.apply(began.elapsed(), node, event?);
            }
        }
        Ok(())
    }

    fn follow_order(&mut self, download: &mut Download, now: Duration) {
        let order = self.orders.borrow_and_update();
        download.limit(self.exchange.limits().repair_rate().filter(|_| order.urgency == Urgency::Repair));
        order.holders.iter().for_each(|node| download.apply(now, *node, Event::Holds));
        order.peers.iter().for_each(|node| download.apply(now, *node, Event::Fetches));
    }
}

#[cfg(test)]
mod tests;
