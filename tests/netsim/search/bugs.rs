//! Each deliberate bug is found by the check that is meant for it.
//!
//! A hunt runs scripts that consist of the operations and faults which the bug needs. It begins at a seed that has
//! found the bug. Any change of the engine can shift that, and the hunt then takes a little longer.

use narun_engine::bugs as engine;
use narun_ledger::bugs as ledger;

use super::outcome::{Outcome, run};
use super::script::Script;
use crate::invariants::Check;

/// How many scripts a hunt runs before it fails.
const SCRIPTS_MAX: usize = 60;

/// Scripts for small clusters that consist of the steps `needs`.
fn scripts(needs: &[&str], first: u64) -> impl Iterator<Item = Script> {
    let is_small = |script: &Script| script.setup.founders <= 5 && !script.setup.has_edits;
    let scripts = (first..).map(Script::of).filter(move |script| is_small(script) && script.has_all(needs));
    scripts.map(|script| script.focused(needs))
}

/// Asserts that one of the scripts violates `check` while `switch_on` has enabled a bug, and only then.
fn hunt<T>(switch_on: impl Fn() -> T, check: Check, scripts: impl Iterator<Item = Script>) {
    let violates = |outcome: &Outcome| outcome.violations.iter().any(|it| it.invariant == check.text());
    for (tried, script) in scripts.take(SCRIPTS_MAX).enumerate() {
        let switch = switch_on();
        if violates(&run(script.clone())) {
            drop(switch);
            eprintln!("found by seed {}, after {tried} others", script.seed());
            let outcome = run(script);
            return assert!(!violates(&outcome), "this fails without the bug too:\n{}", outcome.report());
        }
    }
    panic!("no script finds the bug");
}

macro_rules! found {
    ($($test:ident: $of:ident::$bug:ident violates $check:ident with $needs:tt from $seed:literal;)*) => {$(
        #[test]
        fn $test() {
            hunt(|| $of::Switch::on($of::Bug::$bug.into()), Check::$check, scripts(&$needs, $seed));
        }
    )*};
}

found! {
    a_state_without_copies: engine::StateNotCopied violates StatesAreCopied with ["states::apply"] from 54;
    a_deleted_volume_that_is_wiped: engine::DeletedVolumeWiped violates LastCopiesStay with ["volumes::delete"] from 138;
    a_snapshot_without_copies: engine::SnapshotCompleteEarly violates SnapshotsAreWhole
        with ["backups::take_snapshot", "images::clean_store", "isolation"] from 498;
    a_repeated_pre_deploy: engine::PreDeployForAnyRequest violates PreDeployOnce with ["services::deploy_worker"] from 12;
    a_stop_of_the_only_ready_instance: engine::HandoverNotAwaited violates ReadyStays
        with ["services::deploy_worker"] from 96;
    a_rollback_to_an_unhealthy_revision: engine::RollbackIgnoresHealth violates TargetWasHealthy
        with ["services::deploy_worker", "services::roll_back"] from 105;
    a_part_that_does_not_wait: engine::PartsSkipPreDeploy violates PreDeployFirst with ["apps::up"] from 18;
    a_stop_signal_before_the_drain: engine::DrainNotAwaited violates RequestsFinish with ["services::deploy_web"] from 0;
    work_that_runs_again: ledger::RestoredWorkRuns violates OneRunPerSlot
        with ["restore", "work::start", "work::submit_job"] from 252;
    slots_that_run_again: ledger::RestoredSlotsRun violates StepsRunOnce with ["restore"] from 861;
    a_stale_plan: ledger::AppliesOverlap violates PlansAreFresh with ["work::start", "work::decide"] from 39;
    two_retries_at_once: ledger::RetriedTwice violates OneRequestWins with ["work::start", "work::retry"] from 39;
}

/// This bug needs two failovers, for which only the long worlds have time.
#[test]
fn a_return_to_replaced_data() {
    let scripts =
        scripts(&["lost host"], 18_225).filter(|script| script.setup.stretch > 1 && script.setup.founders >= 3);
    hunt(|| engine::Switch::on(engine::Bug::GenerationIgnored), Check::NoReturn, scripts);
}
