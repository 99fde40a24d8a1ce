//! The network between simulated hosts. It delays, loses and duplicates messages and cuts connections, all from one
//! seed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout_at};

use narun_core::ids::NodeKey;

use crate::raft::Ledger;
use crate::raft::gate::{Gate, behind};
use crate::raft::network::{Broken, Channel, Wire};

/// Delay of a message without faults, in microseconds.
const DELAY_US: Range<u64> = 100..3_000;

pub struct Fabric {
    state: Mutex<State>,
    pub began: Instant,
}

pub struct State {
    endpoints: BTreeMap<NodeKey, Endpoint>,
    /// The process of each host that may send.
    lives: BTreeMap<NodeKey, u64>,
    /// Connections that are cut, each in one direction.
    pub cut: BTreeSet<(NodeKey, NodeKey)>,
    pub faults: MessageFaults,
    /// The extra delay of all messages to and from a host. The longer one of the two hosts applies.
    pub latency: BTreeMap<NodeKey, Duration>,
    random: StdRng,
    trace: blake3::Hasher,
    messages: u64,
}

/// The faults of messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct MessageFaults {
    /// Percentage that is lost.
    pub lost: u32,
    /// Percentage that arrives twice, the second time late.
    pub doubled: u32,
    /// Percentage that is slow, and the longest delay.
    pub slow: (u32, Duration),
}

/// Where a process receives messages.
#[derive(Clone)]
struct Endpoint {
    ledger: Ledger,
    gate: Gate,
}

impl Fabric {
    pub fn new(seed: u64) -> Arc<Self> {
        let state = State {
            endpoints: BTreeMap::new(),
            lives: BTreeMap::new(),
            cut: BTreeSet::new(),
            faults: MessageFaults::default(),
            latency: BTreeMap::new(),
            random: StdRng::seed_from_u64(seed),
            trace: blake3::Hasher::new(),
            messages: 0,
        };
        Arc::new(Self { state: Mutex::new(state), began: Instant::now() })
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// The connection of a host's next process.
    pub fn port(self: &Arc<Self>, own: NodeKey) -> Arc<dyn Wire> {
        let mut state = self.lock();
        let boot_id = state.lives.entry(own).or_default();
        *boot_id += 1;
        Arc::new(Port { own, boot_id: *boot_id, fabric: self.clone() })
    }

    /// Lets the process receive messages.
    pub fn open(&self, own: NodeKey, ledger: Ledger, gate: Gate) {
        self.lock().endpoints.insert(own, Endpoint { ledger, gate });
    }

    /// The process neither receives nor sends any more.
    pub fn close(&self, own: NodeKey) {
        let mut state = self.lock();
        state.endpoints.remove(&own);
        *state.lives.entry(own).or_default() += 1;
    }

    /// Stops all delivery. This breaks a reference cycle: ports hold the fabric, and the fabric holds the ledgers.
    pub fn close_all(&self) {
        self.lock().endpoints.clear();
    }

    /// All ledgers that can receive.
    pub fn ledgers(&self) -> Vec<Ledger> {
        self.lock().endpoints.values().map(|endpoint| endpoint.ledger.clone()).collect()
    }

    /// Adds an event to the trace, which must be identical for the same seed.
    pub fn note(&self, from: NodeKey, to: NodeKey, bytes: &[u8]) {
        let at = self.began.elapsed().as_micros();
        let mut state = self.lock();
        state.messages += 1;
        state.trace.update(&at.to_be_bytes()).update(&from.0).update(&to.0).update(bytes);
    }

    /// A hash of all events so far, and the number of messages.
    pub fn trace(&self) -> (String, u64) {
        let state = self.lock();
        (state.trace.finalize().to_hex().to_string(), state.messages)
    }

    /// Waits for as long as a message takes. None if it does not arrive.
    async fn carry(&self, boot_id: u64, from: NodeKey, to: NodeKey) -> Option<()> {
        let (delay, is_lost) = {
            let mut state = self.lock();
            let MessageFaults { lost, slow: (slow, longest), .. } = state.faults;
            let mut delay = Duration::from_micros(state.random.random_range(DELAY_US));
            delay += state.latency.get(&from).max(state.latency.get(&to)).copied().unwrap_or_default();
            if slow > 0 && state.random.random_range(0..100) < slow {
                delay += longest.mul_f64(state.random.random());
            }
            (delay, lost > 0 && state.random.random_range(0..100) < lost)
        };
        sleep(delay).await;
        let state = self.lock();
        let is_cut = state.cut.contains(&(from, to)) || state.lives.get(&from) != Some(&boot_id);
        (!is_cut && !is_lost).then_some(())
    }

    /// Serves a request in a separate task, because the requester may time out in the meantime. `None` if the response
    /// does not arrive.
    async fn served(self: &Arc<Self>, from: NodeKey, to: NodeKey, request: Vec<u8>) -> Option<Result<Vec<u8>, Broken>> {
        let (endpoint, boot_id) = {
            let state = self.lock();
            (state.endpoints.get(&to).cloned(), state.lives.get(&to).copied().unwrap_or_default())
        };
        let Some(Endpoint { ledger, gate }) = endpoint else {
            return Some(Err(Broken::Down("nobody is there".into())));
        };
        let answer = tokio::spawn(behind(gate, async move { ledger.serve(from, &request).await })).await;
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => return Some(Err(Broken::Lost(error.to_string()))),
        };
        self.note(to, from, &answer);
        self.carry(boot_id, to, from).await?;
        Some(Ok(answer))
    }

    /// Sometimes delivers a message a second time.
    fn double(self: &Arc<Self>, from: NodeKey, to: NodeKey, request: &[u8]) {
        let after = {
            let mut state = self.lock();
            let doubled = state.faults.doubled;
            if doubled == 0 || state.random.random_range(0..100) >= doubled {
                return;
            }
            Duration::from_millis(state.random.random_range(1..3_000))
        };
        let (fabric, request) = (self.clone(), request.to_vec());
        tokio::spawn(async move {
            sleep(after).await;
            // The response is discarded.
            let _ = tokio::time::timeout(after, fabric.served(from, to, request)).await;
        });
    }
}

/// One process's connection to the network.
struct Port {
    own: NodeKey,
    boot_id: u64,
    fabric: Arc<Fabric>,
}

impl Wire for Port {
    fn ask(
        &self,
        to: NodeKey,
        _: Channel,
        request: Vec<u8>,
        within: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, Broken>> {
        let (own, boot_id, fabric, deadline) = (self.own, self.boot_id, self.fabric.clone(), Instant::now() + within);
        Box::pin(async move {
            fabric.note(own, to, &request);
            // The message is delivered even while the requesting process is paused. The process finds the response when
            // it resumes.
            let way = tokio::spawn(async move {
                fabric.carry(boot_id, own, to).await?;
                fabric.double(own, to, &request);
                fabric.served(own, to, request).await
            });
            let asked = timeout_at(deadline, async {
                match way.await {
                    Ok(Some(answer)) => answer,
                    Ok(None) => std::future::pending().await,
                    Err(error) => Err(Broken::Lost(error.to_string())),
                }
            });
            asked.await.unwrap_or_else(|_| Err(Broken::Lost(format!("nothing within {within:?}"))))
        })
    }
}
