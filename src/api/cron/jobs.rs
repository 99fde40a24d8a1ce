//! The cron jobs of a schedule. Pure.

use narun_core::ids::NodeKey;
use narun_core::refusal::Refusal;
use narun_engine::view::{NodeView, ServiceView, View};
use narun_ledger::command::CronKey;
use narun_spec::{CronScope, RunMode};

/// Maximum number of cron jobs queried concurrently. Each query is one message to a voter.
pub(crate) const JOBS_AT_ONCE: usize = 16;

/// The cron jobs of a spec; at least one.
pub(crate) fn jobs_of(view: &View, service: &ServiceView, node: Option<&NodeView>) -> Result<Vec<CronKey>, Refusal> {
    let key = |node: Option<NodeKey>| CronKey { is_workflow: false, name: service.name.clone(), node };
    match (scope(service)?, node) {
        (CronScope::Cluster, None) => Ok(vec![key(None)]),
        (CronScope::Cluster, Some(_)) => {
            let text = format!("`{}` has `cronScope: cluster`: one node runs it for the whole cluster", service.name);
            Err(Refusal::invalid(text).hint("omit `--node`"))
        }
        (CronScope::Node, Some(node)) => Ok(vec![key(Some(node.key))]),
        (CronScope::Node, None) => Ok(view.nodes.iter().map(|node| key(Some(node.key))).collect()),
    }
}

/// The spec's `cronScope`. Fails if it is not a cron spec.
pub(crate) fn scope(service: &ServiceView) -> Result<CronScope, Refusal> {
    match &service.current.spec.mode {
        RunMode::Cron(cron) => Ok(cron.scope),
        RunMode::Service | RunMode::Job(_) => {
            let text = format!("`{}` is a service: only schedules have slots and runs", service.name);
            Err(Refusal::invalid(text).hint(format!("see `narun service info {}`", service.name)))
        }
    }
}
