//! Applies the run-time settings that concern shells: the log level, the limits of blobs, and retention. Wiring.

use std::sync::Arc;
use std::time::Duration;

use narun_blobs::exchange::Exchange;
use narun_core::layout::Layout;
use narun_engine::settings::{Setting, Values};
use narun_exec::logs::expiry;
use narun_node::handle::NodeHandle;
use narun_node::log_level;

/// How often old segments are deleted: a fraction of the shortest retention.
const EXPIRE_EVERY: Duration = Duration::from_secs(600);

/// Runs until the node stops.
pub(crate) async fn keep(node: NodeHandle, exchange: Arc<Exchange>, layout: Layout) {
    let started = exchange.limits();
    loop {
        let settings = node.view().settings.clone();
        log_level::set(settings.own.text(Setting::LogLevel));
        exchange.set_limits(settings.limits(started));
        let has_retention = expire(&settings.own, &layout).await;
        tokio::select! {
            changed = node.when(|view| (!Arc::ptr_eq(&view.settings, &settings)).then_some(())) => {
                if changed.is_none() {
                    return;
                }
            }
            () = tokio::time::sleep(EXPIRE_EVERY), if has_retention => {}
        }
    }
}

/// Deletes old segments. Returns false if no retention is set.
async fn expire(values: &Values, layout: &Layout) -> bool {
    let (logs, events) = (values.duration(Setting::LogRetention), values.duration(Setting::EventRetention));
    if logs.is_none() && events.is_none() {
        return false;
    }
    let layout = layout.clone();
    let expired = tokio::task::spawn_blocking(move || {
        logs.into_iter().for_each(|age| expiry::expire_below(&layout.logs(), age));
        events.into_iter().for_each(|age| expiry::expire_below(&layout.journal(), age));
    });
    expired.await.is_ok()
}
