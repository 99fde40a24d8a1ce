//! Copies of each node's logs on two other nodes, which queries read while the node is down or gone. Wiring.
//!
//! `rules` selects the holders. `send` appends what is new to their copies every few seconds, in the frames of `wire`.
//! A holder accepts that in `serve` and keeps it in `store`. `read` finds the newest copy of each log. `upkeep` passes
//! on the copies of nodes that cannot send them any more, and removes those that are no longer needed.
//!
//! The holder's disk is the only record of what was copied: each exchange starts by asking where the copies end. The
//! holder appends a block without unpacking it, and only at the end that the sender names.

mod older;
pub mod rules;
pub mod wire;

mod send;
mod serve;
mod store;

mod read;
mod upkeep;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{broadcast, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use narun_core::ids::NodeKey;
use narun_core::layout::Layout;
use narun_engine::view::View;
use narun_gossip::transport::Protocol;
use narun_sys::blocking;

use super::serve::read_frame;
use super::wire::Question;
use crate::host_watch::Problems;
use crate::peers::{self, Duplex, Peers};

use parking_lot::Mutex;
pub use read::CopiedEvents;
pub use rules::Budget;
use store::Store;

/// How long a member may take to open a stream. Sized for a dial over a slow link.
const OPEN_WITHIN: Duration = Duration::from_secs(5);

/// How long one frame may take. The largest one needs this long at 30 KB/s.
const FRAME_WITHIN: Duration = Duration::from_secs(20);

/// How long a stopping node waits for its last lines to be copied. That takes milliseconds if the holders respond.
const FLUSH_WITHIN: Duration = Duration::from_secs(1);

/// The buffer size of a stream to this node itself: one line of maximum length.
const OWN_STREAM_LEN: usize = 64 << 10;

/// Sends, stores and reads copies. Cheap to clone.
#[derive(Clone)]
pub struct Copies(Arc<Shared>);

struct Shared {
    views: watch::Receiver<Arc<View>>,
    layout: Layout,
    peers: Arc<dyn Peers>,
    /// Opened at its first use.
    store: Mutex<Option<Store>>,
    /// Requests a round from each sender, which drops the value afterwards.
    flushes: broadcast::Sender<mpsc::Sender<()>>,
}

impl Copies {
    pub fn new(views: watch::Receiver<Arc<View>>, layout: Layout, peers: Arc<dyn Peers>) -> Self {
        Self(Arc::new(Shared { views, layout, peers, store: Mutex::default(), flushes: broadcast::channel(1).0 }))
    }

    /// Keeps the copies of this node's logs current, and maintains those that it holds, until the node stops.
    pub async fn run(self, problems: Problems) {
        let (mut views, mut tasks) = (self.0.views.clone(), JoinSet::new());
        let mut senders: BTreeMap<NodeKey, AbortHandle> = BTreeMap::new();
        tasks.spawn(self.clone().maintain_all());
        if views.wait_for(|view| !view.nodes.is_empty()).await.is_err() {
            return;
        }
        older::mark_before_copying(&self, problems.slot()).await;
        loop {
            let view = views.borrow_and_update().clone();
            let holders = rules::holders(&view, view.me.key);
            senders.extract_if(.., |holder, _| !holders.contains(holder)).for_each(|(_, sender)| sender.abort());
            for holder in holders {
                senders.entry(holder).or_insert_with(|| tasks.spawn(send::run(self.clone(), holder, problems.slot())));
            }
            while tasks.try_join_next().is_some() {}
            let nodes = view.nodes.clone();
            drop(view);
            if views.wait_for(|new| !Arc::ptr_eq(&new.nodes, &nodes)).await.is_err() {
                return;
            }
        }
    }

    /// Copies the newest lines now, and waits briefly for that.
    pub async fn flush(&self) {
        let (pending, mut done) = mpsc::channel(1);
        // Fails if there are no holders.
        drop(self.0.flushes.send(pending));
        let _ = timeout(FLUSH_WITHIN, done.recv()).await;
    }

    fn view(&self) -> Arc<View> {
        self.0.views.borrow().clone()
    }

    async fn with_store<T: Send + 'static>(&self, work: impl FnOnce(&mut Store) -> T + Send + 'static) -> T {
        let shared = self.0.clone();
        blocking(move || {
            let mut store = shared.store.lock();
            work(store.get_or_insert_with(|| Store::open(&shared.layout.log_copies())))
        })
        .await
    }

    /// Sends a request to a member, which may be this node.
    async fn request(&self, node: NodeKey, question: Question) -> io::Result<Box<dyn Duplex>> {
        if node == self.view().me.key {
            let (copies, (near, far)) = (self.clone(), tokio::io::duplex(OWN_STREAM_LEN));
            // The task exits when the other end is dropped.
            tokio::spawn(async move { drop(copies.serve(far, question).await) });
            return Ok(Box::new(near));
        }
        let mut stream =
            timeout(OPEN_WITHIN, self.0.peers.connect(node, Protocol::Logs)).await?.map_err(io::Error::other)?;
        timeout(FRAME_WITHIN, peers::send(stream.as_mut(), &question)).await?.map_err(io::Error::other)?;
        Ok(stream)
    }
}

async fn receive<T: for<'b> minicbor::Decode<'b, ()>>(stream: &mut (impl Duplex + ?Sized)) -> io::Result<T> {
    timeout(FRAME_WITHIN, read_frame(&mut &mut *stream)).await?.map_err(io::Error::other)
}
