//! Which runs have a commit status to send.

use narun_spec::workflow::triggers::delivery::Commit;
use narun_spec::workflow::triggers::status::CommitState;

use super::workflow_runs::{advance, step, workflow_run, workflow_run_id};
use super::*;
use crate::workflow_run::commit::{RunCommit, StatusNote};

#[test]
fn only_the_newest_run_of_a_commit_reports_and_its_failure_is_listed() {
    let mut log = Log::upgraded();
    for (number, sha) in [(1, "a"), (2, "b"), (3, "a")] {
        let mut run = workflow_run(number, number, None, Overlap::Allow);
        run.commit = Some(Box::new(RunCommit::new(Commit { sha: sha.to_owned(), ..Commit::default() }, true)));
        log.give(Command::SubmitWorkflowRun { run, steps: vec![step()] });
    }
    let mut note = |number, error: Option<&str>| {
        let (workflow_run, error) = (workflow_run_id(number), error.map(str::to_owned));
        let note = StatusNote { workflow_run, state: CommitState::Pending, at: Wall(1), error };
        assert_eq!(log.give(Command::NoteStatus(Box::new(note))), Reply::Done);
        let unreported: Vec<u64> = log.machine.unreported_runs().map(|(run, _)| run.number).collect();
        (unreported, log.machine.unreported_workflows().len())
    };
    assert_eq!(note(2, Some("down")), (vec![3, 2], 1));
    assert_eq!(note(3, None), (vec![2], 0));
    assert_eq!(note(2, None), (vec![], 0));

    // The cancelled run gives way to the first one.
    let to_send = |log: &Log| -> Vec<_> {
        log.machine.unreported_runs().map(|(run, shown)| log.machine.to_report(run, shown).shown_in_status()).collect()
    };
    log.give(Command::CancelWorkflowRun { workflow_run: workflow_run_id(3) });
    advance(&mut log);
    assert_eq!(to_send(&log), [], "the commit stays pending");
    log.approve(1, 0);
    assert_eq!(to_send(&log), [(workflow_run_id(1), CommitState::Succeeded)]);
}
