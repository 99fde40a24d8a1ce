//! Restarts the proxy after a crash, and stops it last. Shell.
//!
//! The restart keeps the run's ID, and the new process finds its table in the run's memory file, so neither needs the
//! node. The node learns only of exits that it has requested, and of a proxy that keeps crashing.

use std::time::{Duration, Instant};

use narun_core::ids::RunId;
use narun_core::plan::Ended;
use narun_core::reason::Reason;

use super::Keeper;
use crate::logs::frame::Stream;

/// How long the proxy may finish its requests to other nodes during a shutdown, after the last instance has exited. The
/// node has already waited for those that were open when it began to stop.
pub(super) const PROXY_GRACE: Duration = Duration::from_secs(5);

/// The number of restarts within [`RESTARTS_WITHIN`], after which the proxy's exit is left to the node.
const RESTARTS_MAX: usize = 5;
const RESTARTS_WITHIN: Duration = Duration::from_secs(10);

impl Keeper {
    /// Handles the exit of a run. Returns true if it was the proxy, and a new process has taken its place.
    pub(super) fn restart_proxy(&mut self, run: RunId, ended: &Ended) -> bool {
        let Some(proxy) = self.instances.get(&run).filter(|one| one.plan().is_proxy()) else { return false };
        let (plan, now) = (proxy.plan().clone(), Instant::now());
        self.proxy_restarts.retain(|at| now < *at + RESTARTS_WITHIN);
        let has_crashed = !proxy.was_stopped() && ended.code != Some(0);
        if has_crashed && self.proxy_restarts.len() < RESTARTS_MAX {
            self.proxy_restarts.push(now);
            let exited = self.instances.remove(&run);
            if self.try_launch(plan.clone()).is_ok() {
                if let Some((log, _)) = self.logs.get_mut(&plan.log_dir) {
                    let text = format!("restarted: {}\n", Reason::of_exit(ended));
                    log.append(plan.known_run(), Stream::Narun, text.as_bytes());
                }
                return true;
            }
            self.instances.extend(exited.map(|exited| (run, exited)));
        }
        self.setup.context.sockets.forget_memory(run);
        // Without a node, nothing will accept the clients, and they should try another address.
        if self.node.is_none() && !self.instances.values().any(|one| one.is_alive() && one.plan().is_proxy()) {
            self.setup.context.sockets.close(&plan.instance.service);
        }
        false
    }

    /// Stops the proxy as the last step of a shutdown. Instances may need their `connect` addresses until they exit.
    pub(super) fn stop_proxy(&mut self, now: Instant) {
        let is_last = |_: &mut Duration| self.instances.values().all(|one| !one.is_alive() || one.plan().is_proxy());
        let Some(grace) = self.proxy_grace.take_if(is_last) else { return };
        // New clients are refused, instead of waiting in a queue that nothing serves.
        self.setup.context.sockets.keep(&[]);
        for (run, proxy) in self.instances.iter_mut().filter(|(_, one)| one.is_alive()) {
            self.kills.extend(proxy.stop(now, grace).map(|at| (at, *run)));
        }
    }
}
