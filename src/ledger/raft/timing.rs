//! Measures how long other nodes take to respond, and stretches timeouts accordingly. Shell over `slowness`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use narun_core::ids::NodeKey;

use super::network::{Broken, Channel, Wire};
use super::slow_clock::SlowClock;
use super::slowness::Slowness;

/// How long a request is kept open to measure its response, although its sender has given up: longer than any response
/// that the largest stretch allows for.
const MEASURED_WITHIN: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Timing {
    clock: SlowClock,
    slowness: Mutex<Slowness>,
    /// Where an abandoned request is still open. Each occupies a stream, so there is only one for each node and
    /// channel.
    abandoned: Mutex<BTreeSet<(NodeKey, Channel)>>,
}

impl Timing {
    pub(super) fn clock(&self) -> SlowClock {
        self.clock.clone()
    }

    /// The factor by which Raft's timeouts are stretched.
    pub(super) fn stretch(&self) -> u32 {
        self.clock.factor()
    }

    /// The timeout for a request to a node.
    pub(super) fn stretched(&self, to: NodeKey, channel: Channel, usual: Duration) -> Duration {
        usual * self.slowness.lock().of(Instant::now(), (to, channel)).unwrap_or(1).max(self.stretch())
    }

    /// Records the factor in a leader's message.
    pub(super) fn follow(&self, factor: u32) {
        self.slowness.lock().follow(Instant::now(), factor);
    }

    /// Sets the rate of Raft's clock. `configs` are the sets of voters, or `None` for a node outside the group.
    pub(super) fn review(&self, own: NodeKey, configs: Option<&[BTreeSet<NodeKey>]>) {
        let factor = configs.map_or(1, |configs| self.slowness.lock().of_group(Instant::now(), own, configs));
        match (self.stretch(), factor) {
            (1, 2..) => tracing::info!(factor, "the ledger's voters respond slowly; stretching its timeouts"),
            (2.., 1) => tracing::info!("the ledger's timeouts are back to normal"),
            _ => {}
        }
        self.clock.set_factor(factor);
    }
}

/// A wire whose timeouts adapt. A request may still be sent after its timeout, so it must be safe to repeat.
pub(super) struct AdaptiveWire {
    pub(super) wire: Arc<dyn Wire>,
    pub(super) timing: Arc<Timing>,
}

impl Wire for AdaptiveWire {
    fn ask(
        &self,
        to: NodeKey,
        channel: Channel,
        request: Vec<u8>,
        usual: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, Broken>> {
        let (timing, sent) = (self.timing.clone(), Instant::now());
        let within = timing.stretched(to, channel, usual);
        let asked = self.wire.ask(to, channel, request, within.max(MEASURED_WITHIN));
        let measured = Box::pin(async move {
            let response = asked.await?;
            timing.slowness.lock().note(Instant::now(), (to, channel), sent.elapsed(), usual);
            Ok(response)
        });
        let timing = self.timing.clone();
        Box::pin(async move {
            let mut open = OpenRequest { measured: None, to: (to, channel), timing };
            let response = timeout(within, open.measured.insert(measured)).await;
            let response = response.map_err(|_| Broken::Lost(format!("timed out after {within:?}")))?;
            open.measured = None;
            response
        })
    }
}

/// Keeps a request running when its sender gives up.
struct OpenRequest {
    /// `None` once the request is complete.
    measured: Option<BoxFuture<'static, Result<Vec<u8>, Broken>>>,
    to: (NodeKey, Channel),
    timing: Arc<Timing>,
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let (Some(measured), Ok(runtime)) = (self.measured.take(), tokio::runtime::Handle::try_current()) else {
            return;
        };
        let (timing, to) = (self.timing.clone(), self.to);
        let is_first = timing.abandoned.lock().insert(to);
        if is_first {
            runtime.spawn(async move {
                drop(measured.await);
                timing.abandoned.lock().remove(&to);
            });
        }
    }
}
