//! A host's fake unpacker of snapshots. It takes up to a few seconds, and sometimes fails.

use rand::RngExt;

use narun_engine::input::Input;
use narun_engine::transfers::{Staged, StagingTask};
use narun_node::shells::Staging;

use crate::outbox::Outbox;
use crate::random::{self, Stream};

pub(crate) struct SimStaging {
    pub(crate) outbox: Outbox,
    pub(crate) stream: Stream,
}

impl Staging for SimStaging {
    fn start(&mut self, StagingTask { id, volumes, .. }: StagingTask) {
        if volumes.is_empty() {
            return;
        }
        let error = self.stream.random_bool(0.05).then(|| "no space left on device".to_owned());
        let (after, outbox) = (random::millis(&mut self.stream, 1, 3_000), self.outbox.clone());
        tokio::spawn(async move {
            tokio::time::sleep(after).await;
            outbox.put(Input::Staged(Staged { id, error }));
        });
    }
}
