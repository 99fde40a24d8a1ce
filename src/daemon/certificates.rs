//! Runs the engine's tasks for certificates, each in a task of its own. Wiring.

use std::sync::Arc;

use tokio::sync::mpsc;

use narun_crdt::certificate::Cause;
use narun_crdt::certificate::task::{Outcome, Task, TaskError};
use narun_engine::input::Input;
use narun_node::shells::Certificates;
use narun_secrets::vault::Vault;

pub(crate) struct CertificateTasks {
    pub(crate) vault: Arc<Vault>,
    pub(crate) connections: Arc<narun_acme::Connections>,
    pub(crate) inputs: mpsc::Sender<Input>,
}

impl Certificates for CertificateTasks {
    fn start(&mut self, id: u64, task: Task) {
        let (vault, connections, inputs) = (self.vault.clone(), self.connections.clone(), self.inputs.clone());
        tokio::spawn(async move {
            // The library panics on some malformed responses, and the engine needs an outcome even then.
            let outcome = tokio::spawn(async move { narun_acme::run(&vault, &connections, task).await }).await;
            let outcome = outcome.unwrap_or_else(|_| {
                Outcome::Failed(TaskError::new(Cause::Rejected, "cannot process the CA's response"))
            });
            // Fails only if the runtime has stopped.
            let _ = inputs.send(Input::Certified { id, outcome: Box::new(outcome) }).await;
        });
    }
}
