//! The filter of the node's own log, which the setting `node.log-level` replaces. Shell.
//!
//! The subscriber is global, and so is the handle to its filter.

use std::sync::OnceLock;

use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::{Registry, reload};

/// The handle, and the filter that the node was started with.
static FILTER: OnceLock<(reload::Handle<Targets, Registry>, Targets)> = OnceLock::new();

/// Makes the filter of this process's subscriber replaceable.
pub fn replaceable(started: Targets) -> reload::Layer<Targets, Registry> {
    let (filter, handle) = reload::Layer::new(started.clone());
    FILTER.get_or_init(|| (handle, started));
    filter
}

/// Applies a filter, or else the one that the node was started with.
pub fn set(text: Option<&str>) {
    let Some((handle, started)) = FILTER.get() else { return };
    let wanted = text.and_then(parse).unwrap_or_else(|| started.clone());
    if handle.with_current(|current| *current != wanted).unwrap_or(false) && handle.reload(wanted).is_ok() {
        tracing::info!(filter = text, "the log level has changed");
    }
}

/// Modules that the text does not name stay at `info`. openraft logs every vote, so it must be named to be heard.
fn parse(text: &str) -> Option<Targets> {
    let given: Targets = text.parse().ok()?;
    let level = given.default_level().unwrap_or(Level::INFO.into());
    Some(Targets::new().with_default(level).with_target("openraft", Level::ERROR).with_targets(given))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_changes_only_what_it_names() {
        let enables = |text, target, level| parse(text).unwrap().would_enable(target, &level);
        assert!(enables("DEBUG", "narun_api", Level::DEBUG) && !enables("debug", "openraft", Level::WARN));
        assert!(
            enables("openraft=debug", "openraft", Level::DEBUG) && enables("openraft=debug", "narun_api", Level::INFO)
        );
    }
}
