//! Applies the run-time settings that concern shells: the log level, the limits of blobs, retention, and the
//! default user. Wiring.

use std::sync::Arc;
use std::time::Duration;

use narun_blobs::exchange::Exchange;
use narun_core::layout::Layout;
use narun_engine::settings::{Setting, Values};
use narun_engine::view::View;
use narun_exec::logs::expiry;
use narun_node::handle::NodeHandle;
use narun_node::host_watch::ProblemSlot;
use narun_node::log_level;

/// How often old segments are deleted: a fraction of the shortest retention.
const EXPIRE_EVERY: Duration = Duration::from_secs(600);

/// How often a missing user is looked up again. An operator who has created the user is waiting.
const LOOK_UP_EVERY: Duration = Duration::from_secs(5);

/// Runs until the node stops.
pub(crate) async fn run(node: NodeHandle, exchange: Arc<Exchange>, layout: Layout) {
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

/// Reports a problem while this host lacks the user of `programs.user`. Runs until the node stops.
pub(crate) async fn watch_default_user(node: NodeHandle, problem: ProblemSlot) {
    let wanted = |view: &View| {
        let user = view.settings.own.text(Setting::DefaultUser)?;
        view.nodes.iter().any(|node| node.is_me && node.role.carries_work()).then(|| user.to_owned())
    };
    loop {
        let (user, mut is_missing) = (wanted(&node.view()), false);
        if let Some(user) = user.clone() {
            let hint = format!("create the user `{user}` on that host, or change the setting");
            if let Ok(Err(why)) = tokio::task::spawn_blocking(move || narun_exec::check_user(&user)).await {
                problem.set(format!("invalid `programs.user`: {why}"), hint);
                is_missing = true;
            }
        }
        if !is_missing {
            problem.clear();
        }
        tokio::select! {
            changed = node.when(|view| (wanted(view) != user).then_some(())) => {
                if changed.is_none() {
                    return;
                }
            }
            () = tokio::time::sleep(LOOK_UP_EVERY), if is_missing => {}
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
