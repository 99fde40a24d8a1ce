//! Requests between ledgers, which share the connections that carry messages.
//!
//! A request in flight still arrives if its sender gives up or exits. The sender cannot know whether it arrived, which
//! [`Broken::Lost`] reports.

use std::time::Duration;

use rand::RngExt;
use tokio::sync::oneshot;

use narun_core::ids::NodeKey;
use narun_ledger::raft::Ledger;
use narun_ledger::raft::network::Broken;

use super::{Fabric, Mode, Weather};

/// Polling interval for a request that is blocked by a cut.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long the sender of a dropped request gets no response: longer than any request timeout.
const DARK_FOR: Duration = Duration::from_secs(10);

impl Fabric {
    /// Starts routing requests to a node's ledger.
    pub(crate) fn attach_ledger(&self, key: NodeKey, ledger: Ledger) {
        if let Some(port) = self.lock().ports.get_mut(&key) {
            port.ledger = Some(ledger);
        }
    }

    /// Detaches all nodes at the end of a world, to break the reference cycle between the ledgers and the network.
    pub(crate) fn clear(&self) {
        let ports = std::mem::take(&mut self.lock().ports);
        drop(ports);
    }

    /// Sends a request. The returned receiver yields the response, or closes without one.
    pub(crate) fn request(
        &self,
        from: NodeKey,
        to: NodeKey,
        request: Vec<u8>,
    ) -> Result<oneshot::Receiver<Vec<u8>>, Broken> {
        let mut state = self.lock();
        let Some((connection, handshake)) = self.connect_on_demand(&mut state, from, to) else {
            return Err(Broken::Unreached("there is no connection".into()));
        };
        let doubled = state.mode == Mode::Datagrams && {
            let Weather { doubled_per_mille, .. } = state.weather;
            state.stream.random_range(0..1_000) < doubled_per_mille
        };
        drop(state);
        let (answer, answered) = oneshot::channel();
        if doubled {
            let (request, unheard) = (request.clone(), oneshot::channel().0);
            tokio::spawn(self.clone().deliver_request(from, to, (connection, handshake), request, unheard));
        }
        tokio::spawn(self.clone().deliver_request(from, to, (connection, handshake), request, answer));
        Ok(answered)
    }

    async fn deliver_request(
        self,
        from: NodeKey,
        to: NodeKey,
        (connection, handshake): (u64, Duration),
        request: Vec<u8>,
        answer: oneshot::Sender<Vec<u8>>,
    ) {
        if !handshake.is_zero() {
            tokio::time::sleep(handshake).await;
        }
        if !self.pass(from, to, connection).await {
            return;
        }
        let port = {
            let state = self.lock();
            let port = state.ports.get(&to).filter(|port| port.members.contains_key(&from) && !port.life.is_over());
            port.and_then(|port| Some((port.ledger.clone()?, port.life.clone())))
        };
        let Some((ledger, life)) = port else { return };
        let response = life.gated(ledger.serve(from, &request)).await;
        drop(ledger);
        if life.acts() {
            self.trace.record(&self.name(&to), &format!("to {}: answer", self.name(&from)), &response);
            if self.pass(to, from, connection).await {
                // The requester may have given up.
                let _ = answer.send(response);
            }
        }
    }

    /// Simulates one crossing of a connection. Returns false if the data was lost.
    async fn pass(&self, from: NodeKey, to: NodeKey, connection: u64) -> bool {
        let (after, lost) = {
            let mut state = self.lock();
            let Weather { lost_per_mille, .. } = state.weather;
            let lost = state.mode == Mode::Datagrams && state.stream.random_range(0..1_000) < lost_per_mille;
            (state.latency(from, to), lost)
        };
        if lost {
            tokio::time::sleep(DARK_FOR).await;
            return false;
        }
        tokio::time::sleep(after).await;
        loop {
            {
                let mut state = self.lock();
                if state.pair(from, to).connection != Some(connection) {
                    return false;
                }
                if !state.wire(from, to).cut {
                    return true;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
