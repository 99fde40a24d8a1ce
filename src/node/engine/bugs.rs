//! Deliberate bugs that the invariants in `tests/netsim/` must find. Pure.
//!
//! Without the feature `testing`, `bug!` is `false` and none of this is compiled. With it, a bug is enabled for one
//! thread, and thus for one simulated world, while its `Switch` exists. To add a bug, add a variant of `Bug` and put
//! `bug!(Variant)` where the engine would go wrong.

/// Whether this bug is enabled.
#[cfg(feature = "testing")]
macro_rules! bug {
    ($bug:ident) => {
        $crate::bugs::is_on($crate::bugs::Bug::$bug)
    };
}

/// Always false outside tests.
#[cfg(not(feature = "testing"))]
macro_rules! bug {
    ($bug:ident) => {
        false
    };
}

#[cfg(feature = "testing")]
pub(crate) use switch::is_on;
#[cfg(feature = "testing")]
pub use switch::{Bug, Switch};

#[cfg(feature = "testing")]
mod switch {
    use std::cell::Cell;

    thread_local! {
        static ON: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    /// A deliberate bug.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Bug {
        /// A member departs without waiting for copies of its blobs.
        BlobsNotHandedOver,
        /// A departure relies on members that are departing too.
        DeparturesNotOrdered,
        /// A waiting plan is not encrypted for members that join later.
        PlansNotResealed,
        /// A version of a state is committed before other nodes have its blob.
        StateNotCopied,
        /// The data of a deleted volume is removed immediately.
        DeletedVolumeWiped,
        /// A singleton starts although a later generation of its volumes has started.
        GenerationIgnored,
        /// The lease holder runs the `preDeploy` command of its current revision for every request.
        PreDeployForAnyRequest,
        /// Under `start-first`, a ready instance is stopped first if its predecessor has not exited yet.
        HandoverNotAwaited,
        /// A rollback treats every revision as healthy.
        RollbackIgnoresHealth,
        /// The parts of an app start without waiting for its `preDeploy`.
        PartsSkipPreDeploy,
        /// After concurrent revisions of an app, each part keeps its own winner.
        PartsNotRepaired,
        /// A draining run gets its stop signal without waiting for its open requests.
        DrainNotAwaited,
        /// A snapshot is complete before a holder has its blobs.
        SnapshotCompleteEarly,
        /// A node gives a snapshot up before its new holders have it.
        SnapshotsNotHandedOver,
        /// A node switches to a new binary without entering its turn in the ledger.
        TurnsNotOrdered,
    }

    pub(crate) fn is_on(bug: Bug) -> bool {
        ON.get() == Some(bug)
    }

    /// Enables a bug in this thread until dropped.
    #[must_use]
    pub struct Switch(());

    impl Switch {
        pub fn on(bug: Bug) -> Self {
            assert_eq!(ON.replace(Some(bug)), None, "one bug at a time");
            Self(())
        }
    }

    impl Drop for Switch {
        fn drop(&mut self) {
            ON.set(None);
        }
    }
}
