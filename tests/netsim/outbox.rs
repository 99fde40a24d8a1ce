//! An ordered queue from a shell to the event loop. It buffers inputs while the loop's channel is full.

use std::time::Duration;

use tokio::sync::mpsc;

use narun_engine::input::Input;

/// One shell's queue to one node process.
#[derive(Clone)]
pub(crate) struct Outbox(mpsc::UnboundedSender<Input>);

impl Outbox {
    /// Forwards to `inputs` until the process exits.
    pub(crate) fn new(inputs: mpsc::Sender<Input>) -> Self {
        // No bound is needed: a shell reports only on its own host, once for each request from the loop.
        let (sender, mut receiver) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Some(input) = receiver.recv().await {
                if inputs.send(input).await.is_err() {
                    return;
                }
            }
        });
        Self(sender)
    }

    /// Queues an input. The input is dropped if the process has exited.
    pub(crate) fn put(&self, input: Input) {
        let _ = self.0.send(input);
    }

    pub(crate) fn put_after(&self, after: Duration, input: Input) {
        let outbox = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(after).await;
            outbox.put(input);
        });
    }
}
