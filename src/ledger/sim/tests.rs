//! Runs simulations: random ones, and one for every deliberate bug.

use std::collections::BTreeMap;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use parking_lot::Mutex;

use super::*;

/// How many slots to simulate unless `NARUN_SIM_SLOTS` is set, as `scripts/test.sh --long` does.
const SLOTS: u64 = 2_000;

/// A bug must be caught by one of this many consecutive seeds.
const CATCH_SEEDS_MAX: u64 = 12;

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not `{text}`")))
}

/// The CPU time of this thread so far.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("Linux has this clock").into()
}

fn assert_clean(seed: u64, outcome: &Outcome) {
    let violations = &outcome.verdict.violations;
    assert!(
        violations.is_empty(),
        "{} guarantees were violated: {violations:#?}\nto reproduce: \
         NARUN_SIM_SEED={seed} NARUN_SIM_TRACE=1 scripts/test.sh --test ledgersim promises -- --nocapture",
        violations.len()
    );
}

/// The totals of all simulations so far.
#[derive(Default)]
struct Sum {
    next: u64,
    lives: u64,
    lasted: Moment,
    took: Duration,
    verdict: CheckReport,
    faults: BTreeMap<&'static str, u64>,
}

#[test]
fn promises_are_kept_whatever_happens() {
    let wanted = number("NARUN_SIM_SLOTS").unwrap_or(SLOTS);
    let only = number("NARUN_SIM_SEED");
    let sum = Mutex::new(Sum { next: only.unwrap_or(0), ..Sum::default() });
    let lock = || sum.lock();
    let take = || {
        let mut sum = lock();
        sum.next += 1;
        let is_done = only.map_or(sum.verdict.slots >= wanted, |seed| sum.next > seed + 1);
        (!is_done).then_some(sum.next - 1)
    };
    let live_on = || {
        while let Some(seed) = take() {
            let began = cpu_time();
            let outcome = live(Setup::of(seed), None);
            assert_clean(seed, &outcome);
            let mut sum = lock();
            sum.verdict.add(&outcome.verdict);
            for (fault, count) in outcome.faults {
                *sum.faults.entry(fault).or_default() += count;
            }
            (sum.lasted, sum.lives, sum.took) =
                (sum.lasted + outcome.lasted, sum.lives + 1, sum.took + (cpu_time() - began));
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(live_on);
        }
    });
    let Sum { lives, lasted, took, verdict: sum, faults, .. } = sum.into_inner();
    println!(
        "{lives} lives of {} s together: {} slots, {} of them within ten seconds of a fault, {} runs, {} programs started, {} runs \
         recorded as lost; {} slots of every tenth looked at were promised a run in time; {} faults: {faults:?}; in {took:?} of one core",
        lasted / 1_000,
        sum.slots,
        sum.near,
        sum.runs,
        sum.starts,
        sum.lost,
        sum.promised,
        faults.values().sum::<u64>(),
    );
    assert!(sum.promised > 0 && sum.runs > sum.slots / 4, "too few slots were run and checked: {sum:?}");
    // A single seed may have only faults that lose no run, such as wrong clocks.
    assert!(only.is_some() || sum.lost > 0, "no fault has interrupted a run: {sum:?}");
}

#[test]
fn one_seed_is_one_simulation() {
    let lived = |seed| {
        let outcome = live(Setup { lasts: 25_000, ..Setup::brief(seed, Bias::Nowhere) }, None);
        assert_clean(seed, &outcome);
        (outcome.trace, outcome.verdict.slots)
    };
    let first = lived(2);
    assert_eq!(lived(2), first, "the same seed, and another life");
    assert_ne!(lived(3), first, "another seed, and the same life");
}

#[test]
fn a_late_slot_may_wait_for_the_retries_of_an_earlier_one() {
    assert_eq!(live(Setup::brief(6, Bias::Nowhere), None).verdict.violations, Vec::<String>::new());
}

#[test]
fn a_claim_that_is_confirmed_after_an_outage_keeps_its_deadline() {
    assert_eq!(live(Setup::brief(5_009, Bias::Outages), None).verdict.violations, Vec::<String>::new());
}

/// A setup that exercises what the bug affects.
fn setup_for(bug: Bug, seed: u64, bias: Bias) -> Setup {
    let name = format!("{bug:?}");
    match (name.contains("Step"), name.contains("Job")) {
        (true, _) => Setup::with_workflow_runs(seed, bias),
        (_, true) => Setup::with_jobs(seed, bias),
        _ => Setup::brief(seed, bias),
    }
}

/// `NARUN_SIM_SEEDS` sets the number of simulations with jobs, and `NARUN_SIM_SEED` the first seed.
#[test]
fn jobs_are_run_whatever_happens() {
    let (first, lives) = (number("NARUN_SIM_SEED").unwrap_or(0), number("NARUN_SIM_SEEDS").unwrap_or(2));
    for seed in first..first + lives {
        let bias = Bias::ALL[usize::try_from(seed).expect("a small number") % Bias::ALL.len()];
        let outcome = live(Setup::with_jobs(seed, bias), None);
        assert!(outcome.verdict.violations.is_empty(), "{bias:?} {seed}: {:#?}", outcome.verdict.violations);
    }
}

/// Simulations with workflow runs. Leaders die in every state of every step.
#[test]
fn workflow_runs_end_whatever_happens() {
    let (first, lives) = (number("NARUN_SIM_SEED").unwrap_or(0), number("NARUN_SIM_SEEDS").unwrap_or(3));
    for seed in first..first + lives {
        let bias = Bias::ALL[usize::try_from(seed).expect("a small number") % Bias::ALL.len()];
        let outcome = live(Setup::with_workflow_runs(seed, bias), None);
        assert!(outcome.verdict.violations.is_empty(), "{bias:?} {seed}: {:#?}", outcome.verdict.violations);
    }
}

/// Checks that some seed from `first` on catches the bug.
fn catch(bug: Bug, bias: Bias, first: u64) {
    let first = number("NARUN_SIM_SEED").unwrap_or(first);
    let seeds = first..first + CATCH_SEEDS_MAX;
    for seed in seeds.clone() {
        if let Some(wrong) = live(setup_for(bug, seed, bias), Some(bug)).verdict.violations.first() {
            println!("{bug:?}: caught by seed {seed}: {wrong}");
            // `seeds_that_catch_bugs_are_clean_without_them` checks the first seed.
            if seed != first {
                let violations = live(setup_for(bug, seed, bias), None).verdict.violations;
                assert!(violations.is_empty(), "seed {seed} also fails without {bug:?}: {violations:#?}");
            }
            return;
        }
    }
    panic!("{bug:?} was not caught by the seeds {seeds:?}");
}

/// The value that an environment variable names.
fn named<T: Copy + std::fmt::Debug>(variable: &str, all: &[T]) -> Option<T> {
    let name = std::env::var(variable).ok()?;
    let found = all.iter().find(|one| format!("{one:?}") == name);
    Some(*found.unwrap_or_else(|| panic!("{variable} must be one of {all:?}, not `{name}`")))
}

/// Many brief simulations, to search for bugs or for seeds. `NARUN_SIM_SEED` is the first seed, `NARUN_SIM_SEEDS`
/// the number of simulations, `NARUN_SIM_BIAS` their bias, and `NARUN_SIM_BUG` a deliberate bug.
#[test]
#[ignore = "an hour, or as long as one likes"]
fn many_brief_lives() {
    let first = number("NARUN_SIM_SEED").unwrap_or(0);
    let bias = named("NARUN_SIM_BIAS", &Bias::ALL).unwrap_or(Bias::Nowhere);
    let bug = named("NARUN_SIM_BUG", Bug::ALL);
    for seed in first..first + number("NARUN_SIM_SEEDS").unwrap_or(500) {
        let began = cpu_time();
        let outcome = live(Setup::brief(seed, bias), bug);
        let (took, slots) = (cpu_time() - began, outcome.verdict.slots);
        println!("{bias:?} {seed}: {slots} slots in {took:?}, {:?}", outcome.verdict.violations);
    }
}

macro_rules! caught {
    ($($test:ident: $bug:ident from $seed:literal $(in $bias:ident)?,)+) => {
        $(
            #[test]
            fn $test() {
                catch(Bug::$bug, [$(Bias::$bias,)? Bias::Nowhere][0], $seed);
            }
        )+

        /// Without the bugs, the seeds that catch them are clean. Every bug has a seed.
        #[test]
        fn seeds_that_catch_bugs_are_clean_without_them() {
            let bugs = [$(Bug::$bug,)+];
            assert!(Bug::ALL.iter().all(|bug| bugs.contains(bug) || Bug::ELSEWHERE.contains(bug)), "a bug is not tried");
            let bugs = [$((Bug::$bug, [$(Bias::$bias,)? Bias::Nowhere][0], $seed)),+];
            let setups: BTreeMap<(Bias, u64, [bool; 2]), Setup> = bugs.map(|(bug, bias, seed)| {
                let setup = setup_for(bug, seed, bias);
                ((bias, seed, [setup.has_jobs, setup.has_workflow_runs]), setup)
            }).into();
            for ((bias, seed, _), setup) in setups {
                let outcome = live(setup, None);
                assert!(outcome.verdict.violations.is_empty(), "{bias:?} {seed}: {:#?}", outcome.verdict.violations);
            }
        }
    };
}

caught! {
    a_start_before_its_claim_is_caught: StartBeforeClaim from 0,
    a_fence_that_is_used_twice_is_caught: FenceReused from 0,
    a_claim_that_ignores_the_cursor_is_caught: CursorIgnored from 0,
    an_early_claim_is_caught: EarlyClaimTaken from 1,
    a_forgotten_sync_is_caught: SyncForgotten from 1 in Syncs,
    voters_by_gossip_are_caught: VotersFromGossip from 0,
    a_snapshot_that_forgets_claims_is_caught: SnapshotForgetsClaims from 7,
    a_snapshot_that_forgets_runs_is_caught: SnapshotForgetsRuns from 0,
    a_session_that_does_not_end_is_caught: EndedSessionKept from 0,
    an_orphan_that_is_given_away_is_caught: OrphanGivenAway from 0,
    an_orphan_that_is_kept_is_caught: OrphanKeptForEver from 7,
    a_retry_under_an_old_fence_is_caught: RetryUnderOldFence from 0,
    an_end_that_is_not_told_is_caught: EndNotRecorded from 0,
    gaps_that_are_dropped_are_caught: GapsDropped from 0,
    a_cursor_that_is_lost_is_caught: CursorLostWithLease from 0,
    a_slot_that_is_caught_up_twice_is_caught: CaughtUpTwice from 2,
    a_grant_that_is_carried_out_again_is_caught: GrantLaunchedAgain from 0,
    a_policy_that_is_ignored_is_caught: SkipIgnored from 0,
    a_replacement_that_does_not_wait_is_caught: ReplacedNotAwaited from 0,
    a_timeout_that_is_ignored_is_caught: TimeoutIgnored from 0,
    clocks_that_nobody_judges_are_caught: ClocksNotJudged from 0 in Clocks,
    a_lease_that_never_moves_is_caught: LeaseNeverMoved from 0 in Users,
    a_lease_that_is_not_taken_away_is_caught: LeaseNotTakenAway from 0 in Users,
    accepting_a_late_report_is_caught: OldFenceAccepted from 1 in Echoes,
    a_claim_that_is_not_looked_for_is_caught: UnknownClaimForgotten from 1 in Claims,
    a_deadline_that_is_ignored_is_caught: DeadlineIgnored from 1 in Outages,
    an_old_grant_that_is_carried_out_is_caught: OldGrantCarriedOut from 0 in Stalls,
    slots_from_before_a_deploy_are_caught: BegunBeforeDeploy from 0 in Users,
    a_slot_from_before_an_edit_is_caught: EditHasNoBoundary from 0 in Users,
    a_job_that_is_submitted_twice_is_caught: JobSubmittedTwice from 0,
    a_job_that_is_given_out_twice_is_caught: JobGivenTwice from 14,
    a_job_that_is_launched_again_is_caught: JobLaunchedAgain from 0,
    a_late_word_about_a_job_is_caught: OldJobReportTaken from 8 in Echoes,
    a_lost_job_that_runs_again_is_caught: LostJobRerun from 2,
    a_lost_job_that_is_kept_is_caught: LostJobKept from 2,
    a_job_whose_end_is_not_told_is_caught: JobEndNotTold from 0,
    a_timeout_of_a_job_that_is_ignored_is_caught: JobTimeoutIgnored from 4,
    a_cancelled_job_that_runs_on_is_caught: JobCancelIgnored from 30,
    a_step_that_begins_too_early_is_caught: StepBegunEarly from 0,
    a_step_whose_end_is_forgotten_is_caught: StepEndForgotten from 0,
    steps_of_a_cancelled_workflow_run_that_begin_are_caught: StepsOutliveCancel from 31,
    a_step_outside_of_its_workspace_is_caught: StepLeavesWorkspace from 0,
    runs_of_a_group_that_overlap_are_caught: StepGroupIgnored from 0,
    a_group_that_reaches_into_another_workflow_is_caught: StepGroupsShared from 0,
}
