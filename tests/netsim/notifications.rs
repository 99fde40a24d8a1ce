//! The receivers of notifications, as one host reaches them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use narun_crdt::notification::{Delivery, DeliveryError, Format};
use narun_engine::input::Input;
use narun_node::shells::Notifier;

use crate::node_process::NodeProcess;
use crate::outbox::Outbox;

/// How long a receiver takes to respond. A sender can crash in the meantime.
const RESPONDS_IN: Duration = Duration::from_millis(200);

/// Outlives the host's node processes.
#[derive(Clone, Default)]
pub(crate) struct Receiver(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    is_unreachable: bool,
    received: Vec<Delivery>,
}

impl Receiver {
    pub(crate) fn notifier(&self, life: Arc<NodeProcess>, outbox: Outbox) -> SimNotifier {
        SimNotifier { receiver: self.clone(), life, outbox }
    }

    pub(crate) fn set_unreachable(&self, is_unreachable: bool) {
        self.state().is_unreachable = is_unreachable;
    }

    /// What this host has delivered in a format.
    pub(crate) fn received(&self, format: Format) -> Vec<Delivery> {
        self.state().received.iter().filter(|delivery| delivery.format == format).cloned().collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) struct SimNotifier {
    receiver: Receiver,
    life: Arc<NodeProcess>,
    outbox: Outbox,
}

impl Notifier for SimNotifier {
    fn send(&mut self, id: u64, delivery: Delivery) {
        if !self.life.acts() {
            return;
        }
        let mut state = self.receiver.state();
        let refused = DeliveryError::new("connection refused");
        let outcome = if state.is_unreachable { Err(refused) } else { Ok(()) };
        state.received.extend(outcome.is_ok().then_some(delivery));
        self.outbox.put_after(RESPONDS_IN, Input::Notified { id, outcome });
    }
}
