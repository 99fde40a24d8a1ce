//! Deliberate bugs that the checker in `src/ledger/sim/` or the invariants in `tests/netsim/` must find. Pure.
//!
//! Outside tests, [`bug!`] is `false` and none of this is compiled. In a test, a bug is enabled for one thread while
//! its [`Switch`] exists.

/// Whether this bug is enabled.
#[cfg(any(test, feature = "testing"))]
#[macro_export]
macro_rules! bug {
    ($bug:ident) => {
        $crate::bugs::is_on($crate::bugs::Bug::$bug)
    };
}

/// Always false outside tests.
#[cfg(not(any(test, feature = "testing")))]
#[macro_export]
macro_rules! bug {
    ($bug:ident) => {
        false
    };
}

#[cfg(any(test, feature = "testing"))]
pub use switch::{Bug, Switch, is_on};

#[cfg(any(test, feature = "testing"))]
mod switch {
    use std::cell::Cell;

    thread_local! {
        static ON: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    macro_rules! bugs {
        ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
            #[derive(Clone, Copy, PartialEq, Eq, Debug)]
            pub enum Bug {
                $($(#[doc = $doc])+ $name,)+
            }

            impl Bug {
                pub const ALL: &[Bug] = &[$(Bug::$name,)+];
            }
        };
    }

    bugs! {
        /// A run is started before its claim is granted.
        StartBeforeClaim,
        /// A later attempt or run gets the fence of an earlier one.
        FenceReused,
        /// A claim is granted even if its slot is already decided.
        CursorIgnored,
        /// A claim is granted for a slot that is not due.
        EarlyClaimTaken,
        /// Entries are acknowledged before they are on disk.
        SyncForgotten,
        /// Members that are down are not counted as voters.
        VotersFromGossip,
        /// A snapshot has older cursors than the machine.
        SnapshotForgetsClaims,
        /// A snapshot has no open runs.
        SnapshotForgetsRuns,
        /// A node is not notified that it has lost a lease, and its claims are granted.
        LeaseNotTakenAway,
        /// An expired session stays open.
        EndedSessionKept,
        /// Another node retries a run whose node is unreachable, although the spec forbids it.
        OrphanGivenAway,
        /// A run whose node is unreachable is never marked as lost.
        OrphanKeptForEver,
        /// A retry gets the fence of the previous attempt.
        RetryUnderOldFence,
        /// The end of a run is not reported.
        EndNotRecorded,
        /// Slots without a run are not recorded.
        GapsDropped,
        /// A cron job whose lease moves restarts from its deploy time.
        CursorLostWithLease,
        /// A slot that was caught up is decided a second time.
        CaughtUpTwice,
        /// A restarted process launches earlier grants again.
        GrantLaunchedAgain,
        /// Reports about an earlier attempt count for the current one.
        OldFenceAccepted,
        /// A claim that got no response is not looked up in the ledger.
        UnknownClaimForgotten,
        /// A slot is run after its deadline.
        DeadlineIgnored,
        /// A slot is run although an earlier run is open.
        SkipIgnored,
        /// A run starts before the one that it replaces has ended.
        ReplacedNotAwaited,
        /// A run may exceed its timeout.
        TimeoutIgnored,
        /// A grant is used regardless of its age.
        OldGrantCarriedOut,
        /// A spec that was deleted and deployed again gets slots from before the new deploy.
        BegunBeforeDeploy,
        /// Every clock is trusted.
        ClocksNotJudged,
        /// A lease never moves to the node that should have it.
        LeaseNeverMoved,
        /// A repeated request creates a second job.
        JobSubmittedTwice,
        /// A job is assigned to a second node while the first still has it.
        JobGivenTwice,
        /// A restarted process launches its earlier jobs again.
        JobLaunchedAgain,
        /// Reports about an earlier attempt count for the current one.
        OldJobReportTaken,
        /// A job whose node is lost runs again, although the user did not allow it.
        LostJobRerun,
        /// A job whose node is lost is never marked as lost.
        LostJobKept,
        /// The end of a job is not reported.
        JobEndNotTold,
        /// A job may exceed its timeout.
        JobTimeoutIgnored,
        /// A cancelled job keeps running.
        JobCancelIgnored,
        /// A workflow step starts before its dependencies have finished.
        StepBegunEarly,
        /// A workflow run is not notified of the end of a step.
        StepEndForgotten,
        /// Steps of a cancelled workflow run still start.
        StepsOutliveCancel,
        /// A step runs on a node that does not have its workspace.
        StepLeavesWorkspace,
        /// The steps of a run start although an earlier run of its concurrency group has not finished.
        StepGroupIgnored,
        /// The steps of a run are cancelled or delayed by a group of the same name in another workflow.
        StepGroupsShared,
        /// Several retries of one workflow run are started.
        RetriedTwice,
        /// A plan is applied although another run was applying one while it was made.
        AppliesOverlap,
        /// Jobs and steps that were waiting in a restored state are started.
        RestoredWorkRuns,
        /// Slots between a backup and its restore are decided again.
        RestoredSlotsRun,
        /// A slot of a workflow can still be decided in the old way after the upgrade.
        BothSchedulersRun,
        /// The cron job of a workflow ignores the slots that were decided before the upgrade.
        EarlierSlotsForgotten,
        /// An edited timetable applies to all undecided slots, also to those before the edit.
        EditHasNoBoundary,
    }

    impl Bug {
        /// The bugs that other tests than `src/ledger/sim/` find.
        pub const ELSEWHERE: &[Bug] = &[
            Bug::RetriedTwice,
            Bug::AppliesOverlap,
            Bug::RestoredWorkRuns,
            Bug::RestoredSlotsRun,
            Bug::BothSchedulersRun,
            Bug::EarlierSlotsForgotten,
        ];
    }

    pub fn is_on(bug: Bug) -> bool {
        ON.get() == Some(bug)
    }

    /// Enables a bug in this thread until dropped.
    pub struct Switch(());

    impl Switch {
        pub fn on(bug: Option<Bug>) -> Self {
            assert_eq!(ON.replace(bug), None, "one bug at a time");
            Self(())
        }
    }

    impl Drop for Switch {
        fn drop(&mut self) {
            ON.set(None);
        }
    }
}
