//! Fetches one blob from members. Shell.
//!
//! It gets the manifest from a holder, opens the part, and then does what a [`Download`] says until no piece is missing.
//! What was verified stays, so that the next fetch, also after a restart, asks only for the rest.

mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, interval, sleep};

use self::source::Source;
use super::exchange::Exchange;
use super::manifest::Manifest;
use super::part::Part;
use super::plan::Urgency;
use super::store::BlobError;
use super::streaming;
use super::swarm::{Action, Download, Event, Fault, Outcome, Request, TICK};
use crate::ids::{BlobHash, NodeKey};

/// How long one holder is waited for before the next is asked for the manifest, too.
const NEXT_HOLDER_AFTER: Duration = Duration::from_secs(1);

/// How many events of sources may wait. A full queue stops the reading of their streams.
const EVENTS_MAX: usize = 256;

/// Why a blob could not be fetched. What was verified is kept.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// Nobody gave it, or all of it.
    #[error("no member gave blob {}: {}", hash.short(), listed(faults))]
    NoSource {
        /// The blob.
        hash: BlobHash,
        /// Who was asked, with the reason.
        faults: Vec<(NodeKey, Fault)>,
    },
    /// This node cannot hold it.
    #[error(transparent)]
    Here(#[from] BlobError),
    /// Nothing needs it any more, or the node is stopping.
    #[error("the fetch was cancelled")]
    Stopped,
}

fn listed(faults: &[(NodeKey, Fault)]) -> String {
    if faults.is_empty() {
        return "none is known to have it".to_owned();
    }
    faults.iter().map(|(node, fault)| format!("node {} {fault}", node.short())).collect::<Vec<_>>().join("; ")
}

/// What is known about a fetch from outside of it.
#[derive(Clone, Debug)]
pub(super) struct Order {
    pub(super) holders: BTreeSet<NodeKey>,
    /// Nodes that fetch the blob from this one.
    pub(super) peers: BTreeSet<NodeKey>,
    pub(super) urgency: Urgency,
    pub(super) is_cancelled: bool,
}

/// When it succeeds, the blob is whole, verified and durable.
pub(super) async fn fetch(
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
    /// Holders that failed to give the manifest.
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
        self.download(&part).await?;
        part.finish().await?;
        tracing::info!(blob = %hash.short(), size, moved = missing, ms = began.elapsed().as_millis(), "fetched");
        Ok(())
    }

    /// Asks one holder after the other, without giving up on slow ones.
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
        // An upload may bring it meanwhile.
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
        download.limit(self.exchange.limits.repair_rate().filter(|_| order.urgency == Urgency::Repair));
        order.holders.iter().for_each(|node| download.apply(now, *node, Event::Holds));
        order.peers.iter().for_each(|node| download.apply(now, *node, Event::Fetches));
    }
}

#[cfg(test)]
mod tests;
