//! Sends the engine's notifications, each in a task of its own. Wiring.

use std::sync::Arc;

use tokio::sync::mpsc;

use narun_crdt::notification::{Delivery, DeliveryError};
use narun_engine::input::Input;
use narun_node::shells::Notifier;
use narun_secrets::vault::Vault;

pub(crate) struct NotifierTasks {
    pub(crate) vault: Arc<Vault>,
    pub(crate) inputs: mpsc::Sender<Input>,
}

impl Notifier for NotifierTasks {
    fn send(&mut self, id: u64, delivery: Delivery) {
        let (vault, inputs) = (self.vault.clone(), self.inputs.clone());
        tokio::spawn(async move {
            let target = delivery.address.name.clone();
            // The engine needs an outcome even if a library panics on a response.
            let outcome = tokio::spawn(async move { narun_notify::send(&vault, delivery).await }).await;
            let outcome = outcome.unwrap_or_else(|_| Err(DeliveryError::new("cannot process the response")));
            if let Err(error) = &outcome {
                tracing::debug!(%target, error = error.message, "cannot send a notification");
            }
            // Fails only if the runtime has stopped.
            let _ = inputs.send(Input::Notified { id, outcome }).await;
        });
    }
}
