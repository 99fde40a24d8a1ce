//! Which nodes hold the copies of a node's logs, how large the copies may be, and what is removed first. Pure.

use narun_core::ids::{NodeKey, ServiceName, job_digits};
use narun_core::proxy::PROXY_SERVICE;
use narun_engine::compat::Feature;
use narun_engine::settings::Setting;
use narun_engine::view::{NodeStatus, NodeView, View};

/// How many other nodes hold the copies. With two, the output survives the loss of its node while a holder restarts.
const HOLDERS: usize = 2;

/// One job may use this fraction of the budget for all jobs, so that it does not displace all the others.
const JOB_SHARE: u64 = 8;

/// The size limits of copies on one holder, in compressed bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub struct Budget {
    /// For all instances of the service, or all attempts of the job.
    #[n(0)]
    pub(super) own: u64,
    /// For all jobs together, if the log is a job's.
    #[n(1)]
    pub(super) jobs: Option<u64>,
}

/// What happens to the logs of a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Policy {
    Copied(Budget),
    /// No copies are made, and existing ones are removed.
    Off,
    /// The service was deleted. Existing copies get its last lines, and no new ones are made.
    Deleted,
}

pub(super) fn policy(view: &View, service: &ServiceName) -> Policy {
    let settings = &view.settings.own;
    if service.as_str() == PROXY_SERVICE {
        return Policy::Off;
    }
    if job_digits(service).is_some() {
        return match settings.count(Setting::JobLogCopies).unwrap_or_default() << 20 {
            0 => Policy::Off,
            all => Policy::Copied(Budget { own: all / JOB_SHARE, jobs: Some(all) }),
        };
    }
    let Some(spec) = view.service(service.as_str()).map(|service| &service.current.spec) else {
        return Policy::Deleted;
    };
    let default = settings.count(Setting::LogCopies).filter(|_| !spec.shows_secrets);
    match spec.logs.copy_mb.map(u64::from).or(default).unwrap_or_default() << 20 {
        0 => Policy::Off,
        own => Policy::Copied(Budget { own, jobs: None }),
    }
}

/// Whether a service's logs are copied even if they contain unredacted secrets.
pub(super) fn copies_unredacted(view: &View, service: &ServiceName) -> bool {
    view.service(service.as_str()).is_some_and(|service| service.current.spec.logs.copy_mb.is_some())
}

/// The members that may have copies, and can be queried.
pub(super) fn servers(view: &View) -> impl Iterator<Item = &NodeView> {
    let has_feature = |node: &NodeView| node.version.as_deref().is_some_and(|it| Feature::LogCopies.is_in(it));
    let serves = move |node: &&NodeView| node.status != NodeStatus::Down && has_feature(node);
    view.nodes.iter().map(|node| &**node).filter(serves).filter(|node| node.role.carries_work())
}

/// The nodes that should hold the copies of the logs of `source`: the next ones in the order of keys. Every node thus
/// holds as many copies as it makes, and a change of the members affects only their neighbors.
pub(super) fn holders(view: &View, source: NodeKey) -> Vec<NodeKey> {
    next_after(source, servers(view).map(|node| node.key).collect())
}

fn next_after(source: NodeKey, mut nodes: Vec<NodeKey>) -> Vec<NodeKey> {
    nodes.retain(|node| *node != source);
    nodes.sort_unstable_by_key(|node| (*node < source, *node));
    nodes.truncate(HOLDERS);
    nodes
}

/// Selects the oldest of some files, so that the others fit in `budget`. Each file is its time, its size and its name.
pub(super) fn surplus<At: Ord, Name: Ord>(mut files: Vec<(At, Name, u64)>, budget: u64) -> Vec<Name> {
    let mut total: u64 = files.iter().map(|(.., len)| len).sum();
    if total <= budget {
        return Vec::new();
    }
    files.sort_unstable();
    let mut names = Vec::new();
    for (_, name, len) in files {
        if total <= budget {
            break;
        }
        total -= len;
        names.push(name);
    }
    names
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_node_has_two_other_holders_and_holds_for_two(keys in prop::collection::btree_set(any::<u8>(), 1..12)) {
            let nodes: Vec<NodeKey> = keys.into_iter().map(|key| NodeKey([key; 32])).collect();
            let wanted = HOLDERS.min(nodes.len() - 1);
            for node in &nodes {
                let own: BTreeSet<NodeKey> = next_after(*node, nodes.clone()).into_iter().collect();
                prop_assert!(own.len() == wanted && !own.contains(node));
                let held = nodes.iter().filter(|source| next_after(**source, nodes.clone()).contains(node));
                prop_assert_eq!(held.count(), wanted);
            }
        }

        #[test]
        fn only_as_many_of_the_oldest_files_as_needed_are_removed(
            lens in prop::collection::vec(1..100u64, 0..20),
            budget in 0..1_000u64,
        ) {
            let files = lens.iter().enumerate().rev().map(|(age, len)| (age, age, *len)).collect();
            let removed = surplus(files, budget);
            prop_assert_eq!(&removed, &(0..removed.len()).collect::<Vec<_>>());
            let left: u64 = lens[removed.len()..].iter().sum();
            prop_assert!(left <= budget && removed.last().is_none_or(|last| left + lens[*last] > budget));
        }
    }
}
