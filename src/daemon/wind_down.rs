//! Waits for a reason to stop a node, and stops its parts in order. Wiring.

use std::time::Duration;

use tokio::task::{JoinError, JoinHandle};

use narun_core::ids::NodeName;
use narun_core::layout::Layout;
use narun_core::proxy::DRAIN_MAX;
use narun_crdt::trust::{Gone, GoneCause};
use narun_exec::keeper::SHUTDOWN_GRACE_MAX;
use narun_gossip::transport::{Displaced, Transport};
use narun_node::shells::DiskError;

use crate::open::{Parts, Running};
use crate::serve::Api;
use crate::signals::{Ending, Signals};
use crate::{RunError, former, last_snapshots, marker_file, service_manager};

/// How long pending responses and the database get to finish when the node stops.
pub(crate) const WIND_DOWN: Duration = Duration::from_secs(5);

/// How long a stopping node waits for other nodes to take over its instances. A start takes a second if the binary is
/// already present.
const TAKEN_OVER_WITHIN: Duration = Duration::from_secs(10);

/// A margin for the steps of a stop that take seconds.
const OTHER_STEPS_WITHIN: Duration = Duration::from_secs(60);

/// The longest time that stopping everything takes.
const EVERYTHING_STOPS_WITHIN: Duration =
    DRAIN_MAX.saturating_add(SHUTDOWN_GRACE_MAX).saturating_add(OTHER_STEPS_WITHIN);

type LoopResult = Result<Option<Gone>, DiskError>;

/// Why a node stops.
pub(crate) enum Stop {
    /// A signal or a request to the API.
    Requested(Ending),
    /// The node has left or was removed.
    Gone(Gone),
    /// Another live node has the same key.
    Duplicate(Displaced),
}

impl Stop {
    fn ending(&self) -> Ending {
        match self {
            Self::Requested(ending) => *ending,
            // A duplicate node runs the same instances, so they stop here too.
            Self::Gone(_) | Self::Duplicate(_) => Ending::Everything,
        }
    }

    /// Logs the stop, and records the end of a membership in the data directory.
    pub(crate) fn report(&self, name: &NodeName, layout: &Layout) {
        tracing::info!(node = %name, ending = self.ending().word(), "stopping");
        if let Self::Gone(gone) = self {
            tracing::warn!(node = %name, "{gone}");
            former::explain(layout, gone);
            marker_file::remove(layout.root());
        }
    }

    /// The result of the node's process.
    pub(crate) fn into_result(self, layout: &Layout) -> Result<(), RunError> {
        match self {
            Self::Requested(_) | Self::Gone(Gone { cause: GoneCause::Left(_), .. }) => Ok(()),
            Self::Gone(gone) => Err(RunError::Gone { gone }),
            Self::Duplicate(displaced) => Err(RunError::Copy { dir: layout.root().to_owned(), displaced }),
        }
    }
}

/// Waits until the node must stop. Fails if the engine or the ledger has failed.
pub(crate) async fn wait(
    running: &mut Running,
    parts: &mut Parts,
    transport: &Transport,
    signals: &mut Signals,
) -> Result<Stop, RunError> {
    tokio::select! {
        ended = &mut running.engine_loop => loop_ended(ended).map(Stop::Gone),
        ending = signals.wait() => {
            let ending = ending.on_this_host().await;
            if ending == Ending::Everything && !signals.is_stop_asked() {
                service_manager::extend_timeout(last_snapshots::TAKEN_WITHIN + OTHER_STEPS_WITHIN);
                last_snapshots::take(&running.node).await;
            }
            Ok(Stop::Requested(ending))
        }
        displaced = transport.displaced() => Ok(Stop::Duplicate(displaced)),
        stopped = parts.agreement.ended() => Err(stopped.into()),
    }
}

/// Ends the loop between two turns. It would not exit by itself, because its own shells hold handles to it.
async fn end_loop(engine_loop: JoinHandle<LoopResult>) -> Result<LoopResult, JoinError> {
    engine_loop.abort();
    engine_loop.await.or_else(|error| if error.is_cancelled() { Ok(Ok(None)) } else { Err(error) })
}

/// Returns why the node's membership ended. Apart from a failure, that is the only reason for the loop to exit by
/// itself.
fn loop_ended(ended: Result<LoopResult, JoinError>) -> Result<Gone, RunError> {
    match ended {
        Ok(Ok(Some(gone))) => Ok(gone),
        Ok(Err(error)) => Err(error.into()),
        Ok(Ok(None)) => Err(DiskError("the engine's loop exited unexpectedly".into()).into()),
        // A bug. The panic has been printed, and the node must not continue without its engine.
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// Stops the instances if `stop` requires it, then the API, the tasks, the engine, the ledger and the transport.
pub(crate) async fn wind_down(
    stop: &Stop,
    api: Api,
    running: Running,
    parts: Parts,
    transport: &Transport,
) -> Result<(), RunError> {
    let Parts { agreement, ledger, keeper, keeper_task, own_socket } = parts;
    let Running { node, writer_thread, mut tasks, engine_loop } = running;
    let Api { ends: api_ends, task: api, log_copies } = api;
    if stop.ending() == Ending::Everything {
        service_manager::extend_timeout(EVERYTHING_STOPS_WITHIN);
        if matches!(stop, Stop::Requested(_)) {
            // Instances that have not been taken over by then are briefly unavailable.
            let _ = tokio::time::timeout(TAKEN_OVER_WITHIN, node.drain_for_shutdown()).await;
        }
        // This waits for open requests, and fails if the engine has already stopped.
        let _ = node.end().await;
        keeper.shutdown(SHUTDOWN_GRACE_MAX).await;
    }
    if matches!(stop, Stop::Requested(_)) {
        log_copies.flush().await;
    }
    drop(api_ends);
    tasks.shutdown().await;
    drop(node);
    let wound_down = async {
        let _ = api.await;
        let ended = if engine_loop.is_finished() { Ok(Ok(None)) } else { end_loop(engine_loop).await };
        drop(keeper);
        let _ = keeper_task.await;
        ended
    };
    let ended = tokio::time::timeout(WIND_DOWN, wound_down).await;
    if ended.is_err() {
        tracing::warn!("the API or the connection to the keeper has not stopped in time");
    }
    drop(ledger);
    agreement.stop().await;
    transport.stop().await;
    if let Ok(Ok(result)) = ended {
        result?;
        // The writer thread exits when the loop drops its sender. It first writes what is queued, if the disk has
        // space.
        let _ = tokio::task::spawn_blocking(move || writer_thread.join()).await;
    }
    if let Ok(own_socket) = own_socket {
        own_socket.remove();
    }
    Ok(())
}
