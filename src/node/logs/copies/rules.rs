//! Which nodes hold the copies of a node's logs, how large the copies may be, and what is removed first. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, ServiceName, job_digits};
use narun_core::proxy::PROXY_SERVICE;
use narun_core::time::Mono;
use narun_engine::settings::Setting;
use narun_engine::view::{NodeStatus, NodeView, View};

/// How many other nodes hold the copies. With two, the output survives the loss of its node while a holder restarts.
const HOLDERS: usize = 2;

/// One job may use this fraction of the budget for all jobs, so that it does not displace all the others.
const JOB_SHARE: u64 = 8;

/// How long the logs of a former member are kept: long enough to investigate its failure after a holiday weekend.
const GONE_KEPT_FOR: Duration = Duration::from_secs(7 * 24 * 3_600);

/// How long a node keeps copies that it should no longer hold, while their source is up. That gives the source time to
/// supply the new holder.
const SURPLUS_KEPT_FOR: Duration = Duration::from_secs(3_600);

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
    let (settings, spec) = (&view.settings.own, view.service(service.as_str()).map(|service| &service.current.spec));
    let declared = spec.map(|it| Declared { copy_mb: it.logs.copy_mb.map(u64::from), shows_secrets: it.shows_secrets });
    policy_of(service, declared, settings.count(Setting::LogCopies), settings.count(Setting::JobLogCopies))
}

/// What a specification says about copies.
struct Declared {
    copy_mb: Option<u64>,
    shows_secrets: bool,
}

/// `spec` is `None` for a deleted service. The sizes are the settings for services and for jobs, in MiB.
fn policy_of(service: &ServiceName, spec: Option<Declared>, default: Option<u64>, jobs: Option<u64>) -> Policy {
    if service.as_str() == PROXY_SERVICE {
        return Policy::Off;
    }
    if job_digits(service).is_some() {
        return match jobs.unwrap_or_default() << 20 {
            0 => Policy::Off,
            all => Policy::Copied(Budget { own: all / JOB_SHARE, jobs: Some(all) }),
        };
    }
    let Some(spec) = spec else { return if default == Some(0) { Policy::Off } else { Policy::Deleted } };
    let default = default.filter(|_| !spec.shows_secrets);
    match spec.copy_mb.or(default).unwrap_or_default() << 20 {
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
pub fn holders(view: &View, source: NodeKey) -> Vec<NodeKey> {
    next_after(source, servers(view).map(|node| node.key).collect())
}

fn next_after(source: NodeKey, mut nodes: Vec<NodeKey>) -> Vec<NodeKey> {
    nodes.retain(|node| *node != source);
    nodes.sort_unstable_by_key(|node| (*node < source, *node));
    nodes.truncate(HOLDERS);
    nodes
}

/// What a node that has copies is to their source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Standing {
    /// The source may send more.
    Holder,
    /// The source has other holders, has only just joined, or belongs to a cluster that this node has left.
    Surplus,
    Down,
    /// The source is a former member.
    Gone,
}

/// What a node does with the copies from one source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Duty {
    Keep,
    /// Keep them, and send them to the source's holders.
    PassOn,
    Remove,
}

impl Standing {
    /// `status` is `None` if the source is not a member.
    fn of(status: Option<NodeStatus>, is_former: bool, is_holder: bool) -> Self {
        match status {
            None if is_former => Self::Gone,
            None => Self::Surplus,
            Some(NodeStatus::Down) => Self::Down,
            Some(NodeStatus::Alive) if !is_holder => Self::Surplus,
            Some(_) => Self::Holder,
        }
    }

    /// The duty once the standing has lasted for `span`.
    fn duty(self, span: Duration) -> Duty {
        match self {
            Self::Surplus if span >= SURPLUS_KEPT_FOR => Duty::Remove,
            Self::Gone if span >= GONE_KEPT_FOR => Duty::Remove,
            Self::Holder | Self::Surplus => Duty::Keep,
            Self::Down | Self::Gone => Duty::PassOn,
        }
    }
}

/// What a node remembers about the copies that it holds.
#[derive(Debug, Default)]
pub struct Upkeep {
    /// For each source that is down or gone, the holders that have received this node's copies.
    passed_on: BTreeMap<NodeKey, BTreeSet<NodeKey>>,
    /// Since when this node has not been a holder for each source.
    surplus_since: BTreeMap<NodeKey, Mono>,
}

impl Upkeep {
    /// Forgets the sources of which this node has no copies.
    pub fn retain(&mut self, has_copies: impl Fn(&NodeKey) -> bool) {
        self.passed_on.retain(|source, _| has_copies(source));
        self.surplus_since.retain(|source, _| has_copies(source));
    }

    /// What to do with the copies from `source`. `gone_for` counts only if it [`is_gone`].
    pub fn duty(&mut self, view: &View, source: NodeKey, now: Mono, gone_for: Duration) -> Duty {
        let status = view.nodes.iter().find(|node| node.key == source).map(|node| node.status);
        let standing = Standing::of(status, is_gone(view, source), holders(view, source).contains(&view.me.key));
        let duty = if standing == Standing::Surplus {
            standing.duty(now.since(*self.surplus_since.entry(source).or_insert(now)))
        } else {
            self.surplus_since.remove(&source);
            standing.duty(gone_for)
        };
        if duty != Duty::PassOn {
            self.passed_on.remove(&source);
        }
        duty
    }

    /// The holders to which this node has yet to pass on its copies from `source`.
    pub fn recipients(&self, view: &View, source: NodeKey) -> Vec<NodeKey> {
        let has_them = |holder: &NodeKey| self.passed_on.get(&source).is_some_and(|holders| holders.contains(holder));
        holders(view, source).into_iter().filter(|holder| *holder != view.me.key && !has_them(holder)).collect()
    }

    pub fn mark_passed_on(&mut self, source: NodeKey, holder: NodeKey) {
        self.passed_on.entry(source).or_default().insert(holder);
    }
}

/// Whether a node is a former member.
pub fn is_gone(view: &View, source: NodeKey) -> bool {
    view.former.contains_key(&source) && view.nodes.iter().all(|node| node.key != source)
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

    #[test]
    fn a_budget_comes_from_the_specification_or_else_the_setting() {
        let copied = |mb: u64| Policy::Copied(Budget { own: mb << 20, jobs: None });
        for (fields, setting, expected) in [
            (Some((None, false)), 16, copied(16)),
            (Some((None, false)), 0, Policy::Off),
            (Some((Some(2), false)), 0, copied(2)),
            (Some((Some(0), false)), 16, Policy::Off),
            (Some((None, true)), 16, Policy::Off),
            (Some((Some(2), true)), 16, copied(2)),
            (None, 16, Policy::Deleted),
            (None, 0, Policy::Off),
        ] {
            let spec = fields.map(|(copy_mb, shows_secrets)| Declared { copy_mb, shows_secrets });
            let found = policy_of(&"web".parse().unwrap(), spec, Some(setting), Some(256));
            assert_eq!(found, expected, "{fields:?} with {setting}");
        }
    }

    #[test]
    fn copies_are_removed_only_once_their_source_has_other_holders_or_is_long_gone() {
        let spans = [Duration::ZERO, SURPLUS_KEPT_FOR, GONE_KEPT_FOR];
        for (status, is_former, is_holder, expected) in [
            (Some(NodeStatus::Alive), false, true, [Duty::Keep; 3]),
            (Some(NodeStatus::Alive), false, false, [Duty::Keep, Duty::Remove, Duty::Remove]),
            (Some(NodeStatus::Suspect), false, false, [Duty::Keep; 3]),
            (Some(NodeStatus::Down), false, false, [Duty::PassOn; 3]),
            (None, true, false, [Duty::PassOn, Duty::PassOn, Duty::Remove]),
            (None, false, true, [Duty::Keep, Duty::Remove, Duty::Remove]),
        ] {
            let standing = Standing::of(status, is_former, is_holder);
            assert_eq!(spans.map(|span| standing.duty(span)), expected, "{status:?} {is_former} {is_holder}");
        }
    }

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
