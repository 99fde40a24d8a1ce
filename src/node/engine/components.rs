//! The interface of a component, and the list of all components. Pure.
//!
//! A component is a feature's working state on this node: its tasks, timers and retries. Its fields are private. Its
//! methods read the [`ClusterState`] and write to an [`Out`], so they can change nothing else.

use narun_core::time::Mono;

use crate::ClusterState;
use crate::out::Out;
use crate::restore::Stored;
use crate::view::Problem;

/// How often a component is settled in one turn. The next turn does the rest.
pub(crate) const ROUNDS_MAX: usize = 8;

pub(crate) trait Component {
    /// Takes the steps that are due. The engine applies the mutations and calls it again, until it requests no more.
    ///
    /// During this call, `out.dirty` has everything that has changed in this turn.
    fn settle(&mut self, _cluster: &ClusterState, _out: &mut Out) {}

    /// Computes what [`settle`](Self::settle) skips while nothing has changed. Any output means that a flag is missing.
    fn recompute(&mut self, _cluster: &ClusterState, _out: &mut Out) {}

    /// When time alone gives the component something to do.
    fn next_deadline(&self, _cluster: &ClusterState) -> Option<Mono> {
        None
    }

    /// The problems that the component has found.
    fn problems(&self) -> &[Problem] {
        &[]
    }
}

macro_rules! components {
    ($($name:ident: $type:ty,)*) => {
        #[derive(Default)]
        pub(crate) struct Components {
            $(pub(crate) $name: $type,)*
        }

        impl Components {
            pub(crate) const COUNT: usize = [$(stringify!($name)),*].len();

            pub(crate) fn all(&self) -> [&dyn Component; Self::COUNT] {
                [$(&self.$name),*]
            }

            pub(crate) fn all_mut(&mut self) -> [&mut dyn Component; Self::COUNT] {
                [$(&mut self.$name),*]
            }
        }
    };
}

// In the order in which a turn settles them. The last one reads the view, and is settled after it.
components! {
    transfers: crate::transfers::Transfers,
    cluster_backups: crate::backups::ClusterBackups,
    rollouts: crate::apps::Rollouts,
    snapshots: crate::snapshots::Snapshots,
    singletons: crate::services::singletons::Singletons,
    certificates: crate::certificates::Certificates,
    states: crate::states::StateRequests,
    handover: crate::cluster::handover::Handover,
    sealer: crate::secrets::Sealer,
    triggers: crate::workflows::triggers::Triggers,
    starts: crate::workflows::start::Starts,
    resealing: crate::workflows::plans::Resealing,
    checkup: crate::checkup::Checkup,
    dry_runs: crate::services::dry_runs::DryRuns,
    failures: crate::services::failures::Failures,
    leftovers: crate::services::leftovers::Leftovers,
    unsynced: crate::catalog::unsynced::Unsynced,
    links: crate::cluster::links::LinkWatch,
    proxies: crate::traffic::proxy::Proxies,
    upgrades: crate::upgrades::Upgrades,
    notifications: crate::notifications::Notifications,
}

impl Components {
    pub(crate) fn restored(stored: &Stored) -> Self {
        let mut components = Self::default();
        components.certificates.restore(stored);
        components
    }
}
