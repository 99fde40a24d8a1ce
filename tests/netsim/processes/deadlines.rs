//! The time limits that the fake keeper enforces, and those that the node's client enforces on the keeper.

use std::time::Duration;

use tokio::time::sleep;

use narun_core::ids::RunId;
use narun_core::plan::ProcessEvent;
use narun_engine::input::Input;

use super::{Keeper, SIGKILL, SIGTERM, State};

/// How long after a keeper has stopped responding the client reports that, and kills the keeper.
const SILENT_AFTER: Duration = Duration::from_secs(10);
const KILLED_AFTER: Duration = Duration::from_secs(40);

impl Keeper {
    /// Stops a run after `seconds`, whatever has happened to the node. 0 means never.
    pub(super) fn enforce_timeout(&self, run: RunId, seconds: u64) {
        if seconds == 0 {
            return;
        }
        let keeper = self.clone();
        tokio::spawn(async move {
            sleep(Duration::from_secs(seconds)).await;
            let grace = keeper.lock().runs.get_mut(&run).filter(|held| held.lives()).map(|held| {
                held.is_timed_out = true;
                Duration::from_millis(held.kept.plan.stop.grace_ms)
            });
            let Some(grace) = grace else { return };
            keeper.signal(run, SIGTERM);
            sleep(grace).await;
            keeper.signal(run, SIGKILL);
        });
    }

    pub(crate) fn is_hung(&self) -> bool {
        self.lock().is_hung
    }

    /// Makes the keeper hang until the node's client replaces it.
    pub(crate) fn hang(&self) {
        if std::mem::replace(&mut self.lock().is_hung, true) {
            return;
        }
        let (keeper, generation) = (self.clone(), self.lock().generation);

        tokio::spawn(async move {
            sleep(SILENT_AFTER).await;
            keeper.lock().report_silence();
            sleep(KILLED_AFTER - SILENT_AFTER).await;

            if keeper.lock().generation == generation {
                keeper.die(true);
            }
        });
    }
}

impl State {
    pub(super) fn report_silence(&self) {
        self.node.iter().for_each(|node| node.put(Input::Process(ProcessEvent::KeeperSilent(self.is_hung))));
    }
}
