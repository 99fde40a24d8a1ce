//! Converts the ledger's record of a cron job into history rows. Pure.

use data_encoding::HEXLOWER;

use narun_client::wire::cron::CronRow;
use narun_client::wire::states::{CronState, CronStatus};
use narun_core::ids::{NodeKey, RunId};
use narun_engine::view::OwnRun;
use narun_ledger::job::JobState;
use narun_ledger::question::Account;
use narun_ledger::run::{Gap, GapReason, Run, Trigger};
use narun_ledger::time::Slot;

/// The rows of one cron job, newest first.
pub(crate) fn rows(account: &Account, name_of: &dyn Fn(&NodeKey) -> String) -> Vec<CronRow> {
    let runs = account.runs.iter().map(|run| (run.scheduled, row_of_run(run, name_of)));
    let gaps = account.gaps.iter().map(|gap| (gap.first.wall(), row_of_gap(gap)));
    let mut rows: Vec<_> = runs.chain(gaps).collect();
    // The sort is stable: of two runs with the same due time, the later one stays first.
    rows.sort_by_key(|(due, _)| std::cmp::Reverse(*due));
    rows.into_iter().map(|(_, row)| row).collect()
}

/// The rows of this node's own runs, newest first.
pub(crate) fn own_rows(runs: &[OwnRun], name_of: &dyn Fn(&NodeKey) -> String) -> Vec<CronRow> {
    let mut runs: Vec<&OwnRun> = runs.iter().collect();
    runs.sort_by_key(|own| std::cmp::Reverse((own.run.scheduled, own.run.fence)));
    let row = |own: &OwnRun| match (row_of_run(&own.run, name_of), own.is_reported) {
        (row, true) => row,
        (row, false) => CronRow { trigger: String::new(), attempts_max: None, ..row },
    };
    runs.into_iter().map(row).collect()
}

/// The run's status word.
fn status(run: &Run) -> &'static str {
    match &run.end {
        Some(end) => end.status.word(),
        None if run.is_waiting() => "retrying",
        None if run.is_started => "running",
        None => "pending",
    }
}

/// The run's state in the vocabulary of jobs.
fn state(run: &Run) -> JobState {
    match &run.end {
        Some(end) => JobState::of_end(end.status),
        None if run.is_waiting() => JobState::Queued,
        None => JobState::Running,
    }
}

pub(crate) fn row_of_run(run: &Run, name_of: &dyn Fn(&NodeKey) -> String) -> CronRow {
    let (trigger, request) = match run.trigger {
        Trigger::Slot(_) => ("slot", None),
        Trigger::Asked(request) => ("asked", Some(HEXLOWER.encode(&request))),
    };
    let last = run.end.as_ref().or(run.last_failure.as_ref());
    CronRow {
        run_id: Some(run.workflow_run.map_or_else(|| run.id.to_string(), |id| id.to_string())),
        scheduled_at: run.scheduled.to_string(),
        started_at: run.started.map(|at| at.to_string()),
        ended_at: run.end.as_ref().map(|end| end.at.to_string()),
        status: status(run).into(),
        state: state(run).word().into(),
        exit_code: last.and_then(|end| end.code),
        attempts: Some(run.attempt),
        error: error_of(run),
        attempts_max: Some(run.attempts_allowed()),
        node: run.node.as_ref().map(name_of),
        trigger: trigger.to_owned(),
        count: 1,
        last_scheduled_at: run.scheduled.to_string(),
        revision: Some(run.revision.number),
        request,
    }
}

/// The detail shown next to a run's status.
fn error_of(run: &Run) -> Option<String> {
    match (&run.end, &run.last_failure) {
        (Some(end), _) => end.reason(),
        (None, Some(failure)) => {
            let how =
                failure.reason().unwrap_or_else(|| format!("exited with code {}", failure.code.unwrap_or_default()));
            Some(format!("attempt {}: {how}", run.attempt))
        }
        (None, None) if run.is_waiting() => Some("its node was lost; another node will take it over".to_owned()),
        (None, None) if run.orphaned.is_some() => {
            Some("its node is unreachable: the run counts as lost unless the node returns".to_owned())
        }
        (None, None) if run.is_replaced => Some("it is being stopped for a later slot".to_owned()),
        (None, None) => None,
    }
}

fn row_of_gap(gap: &Gap) -> CronRow {
    let (status, why) = match gap.reason {
        GapReason::Skipped(run) => ("skipped", format!("run {} was still active", short(run))),
        GapReason::Missed if gap.count == 0 => return row_of_unknown(gap),
        GapReason::Missed => {
            ("missed", "no node could claim it in time: no majority of the voters, or no eligible node".to_owned())
        }
        GapReason::Suspended => ("suspended", "it was paused or deleted, or its only nodes were drained".to_owned()),
        GapReason::CaughtUp(slot) => ("caught-up", format!("the slot at {} was run in its place", seconds(slot))),
    };
    let error = match gap.count {
        1 => why,
        count => format!("{count} slots from {} to {}: {why}", seconds(gap.first), seconds(gap.last)),
    };
    CronRow {
        scheduled_at: gap.first.wall().to_string(),
        last_scheduled_at: gap.last.wall().to_string(),
        status: status.into(),
        state: status.into(),
        error: Some(error),
        trigger: "slot".to_owned(),
        count: gap.count,
        ..CronRow::default()
    }
}

/// The row for slots whose outcome the ledger has lost.
fn row_of_unknown(gap: &Gap) -> CronRow {
    let (first, last) = (seconds(gap.first), seconds(gap.last));
    let error = format!(
        "slots from {first} to {last} are not run again: the ledger was restored from an earlier state and does not know \
         which of them ran"
    );
    CronRow {
        scheduled_at: gap.first.wall().to_string(),
        last_scheduled_at: gap.last.wall().to_string(),
        status: CronStatus::Missed,
        state: CronState::Missed,
        error: Some(error),
        trigger: "slot".to_owned(),
        count: 0,
        ..CronRow::default()
    }
}

/// The prefix of a run ID that tables show and `narun logs --run` accepts.
fn short(run: RunId) -> String {
    HEXLOWER.encode(&run.0[..5])
}

/// Formats a slot without milliseconds, which are always zero.
fn seconds(slot: Slot) -> String {
    slot.to_string().replace(".000Z", "Z")
}

#[cfg(test)]
mod tests {
    use narun_core::time::Wall;
    use narun_crdt::document::RevisionId;
    use narun_ledger::run::{Fence, OnNodeLoss};
    use narun_ledger::time::LedgerTime;

    use narun_ledger::run::{RunEnd, RunStatus};

    use super::*;

    fn run() -> Run {
        Run {
            id: RunId([0xab; 16]),
            trigger: Trigger::Slot(Slot(60)),
            scheduled: Wall(60_000),
            revision: RevisionId { number: 3, hash: [1; 4] },
            node: Some(NodeKey([1; 32])),
            fence: Fence(9),
            attempt: 2,
            attempts_max: 3,
            on_node_loss: OnNodeLoss::Fail,
            claimed: LedgerTime(5),
            started: None,
            is_started: false,
            orphaned: None,
            is_replaced: false,
            workflow_run: None,
            end: None,
            last_failure: None,
            reruns: 1,
        }
    }

    fn end(status: RunStatus) -> RunEnd {
        RunEnd { status, at: Wall(70_000), code: None, signal: None, error: None, started: None }
    }

    fn told(run: &Run) -> CronRow {
        row_of_run(run, &|_| "n1".to_owned())
    }

    #[test]
    fn a_run_has_a_status_at_every_moment() {
        let failed = RunEnd { code: Some(3), ..end(RunStatus::Failure) };
        let orphaned = Some(LedgerTime(1));
        for (run, status, error) in [
            (run(), "pending", None),
            (Run { is_started: true, ..run() }, "running", None),
            (Run { is_started: true, is_replaced: true, ..run() }, "running", Some("stopped for a later slot")),
            (Run { is_started: true, orphaned, ..run() }, "running", Some("its node is unreachable")),
            (Run { last_failure: Some(failed.clone()), ..run() }, "retrying", Some("attempt 2: exited with code 3")),
            (Run { node: None, ..run() }, "retrying", Some("another node will take it over")),
            (Run { end: Some(end(RunStatus::Success)), ..run() }, "success", None),
            (Run { end: Some(failed), ..run() }, "failure", None),
            (
                Run { end: Some(RunEnd { signal: Some(9), ..end(RunStatus::Failure) }), ..run() },
                "failure",
                Some("signal 9"),
            ),
            (Run { end: Some(end(RunStatus::Timeout)), ..run() }, "timeout", Some("`jobTimeoutSeconds`")),
            (Run { end: Some(end(RunStatus::FailureToStart)), ..run() }, "failure-to-start", None),
            (Run { end: Some(end(RunStatus::Replaced)), ..run() }, "replaced", Some("a later slot")),
            (Run { end: Some(end(RunStatus::Aborted)), ..run() }, "aborted", Some("with its node")),
            (Run { end: Some(end(RunStatus::Lost)), ..run() }, "lost", Some("outcome is unknown")),
        ] {
            let row = told(&run);
            assert_eq!(row.status.as_str(), status);
            match error {
                None => assert_eq!(row.error, None, "{status}"),
                Some(words) => assert!(row.error.as_deref().is_some_and(|error| error.contains(words)), "{row:?}"),
            }
        }
        for (status, word) in [(RunStatus::Success, "succeeded"), (RunStatus::Timeout, "timed-out")] {
            assert_eq!(told(&Run { end: Some(end(status)), ..run() }).state.as_str(), word);
        }
        let row = told(&run());
        assert_eq!((row.attempts, row.attempts_max, row.revision), (Some(2), Some(4), Some(3)), "a rerun is one more");
        let own = RunEnd { error: Some("no such file".into()), ..end(RunStatus::FailureToStart) };
        assert_eq!(told(&Run { end: Some(own), ..run() }).error.as_deref(), Some("no such file"));
        let asked = told(&Run { trigger: Trigger::Asked([0xcd; 16]), ..run() });
        assert_eq!((asked.trigger.as_str(), asked.request), ("asked", Some("cd".repeat(16))));
    }

    #[test]
    fn a_run_that_the_keeper_alone_knows_says_no_more_than_that() {
        let own =
            |second: u64, is_reported| OwnRun { run: Run { scheduled: Wall(second * 1_000), ..run() }, is_reported };
        let rows = own_rows(&[own(60, false), own(120, true)], &|_| "n1".to_owned());
        let told: Vec<_> = rows.iter().map(|row| (row.trigger.as_str(), row.attempts, row.attempts_max)).collect();
        assert_eq!(told, [("slot", Some(2), Some(4)), ("", Some(2), None)], "newest first");
    }

    #[test]
    fn slots_without_a_run_say_how_many_and_why() {
        let gap = |count, reason| row_of_gap(&Gap { first: Slot(60), last: Slot(60 * count), count, reason });
        for (row, status, error) in [
            (gap(1, GapReason::Skipped(RunId([0xab; 16]))), "skipped", "run ababababab was still active"),
            (
                gap(1, GapReason::Missed),
                "missed",
                "no node could claim it in time: no majority of the voters, or no eligible node",
            ),
            (
                gap(3, GapReason::Suspended),
                "suspended",
                "3 slots from 1970-01-01T00:01:00Z to 1970-01-01T00:03:00Z: it was paused or deleted, or its only \
                 nodes were drained",
            ),
            (
                gap(2, GapReason::CaughtUp(Slot(180))),
                "caught-up",
                "2 slots from 1970-01-01T00:01:00Z to 1970-01-01T00:02:00Z: the slot at 1970-01-01T00:03:00Z was run in its \
                 place",
            ),
        ] {
            assert_eq!((row.status.as_str(), row.error.as_deref()), (status, Some(error)));
            assert_eq!((row.run_id, row.attempts), (None, None));
        }
    }

    #[test]
    fn runs_and_gaps_are_sorted_by_time() {
        let at = |second: u64| Run { scheduled: Wall(second * 1_000), ..run() };
        let gap = |second| Gap { first: Slot(second), last: Slot(second), count: 1, reason: GapReason::Missed };
        let account = Account { runs: vec![at(240), at(60)], gaps: vec![gap(180), gap(120)], ..Account::default() };
        let found: Vec<_> = rows(&account, &|_| String::new()).into_iter().map(|row| row.status).collect();
        assert_eq!(found, [CronStatus::Pending, CronStatus::Missed, CronStatus::Missed, CronStatus::Pending]);
    }
}
