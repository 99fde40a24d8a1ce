//! Reports about attempts.

use super::*;

#[test]
fn a_run_is_started_and_ends() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let session = log.holder(1, &cron_job);
    let fence = log.start(&cron_job, session, claim(101, 1));
    assert_eq!(log.started(&cron_job, run_id(1), fence), Reply::Done);
    assert_eq!(log.run(&cron_job, run_id(1)).started, Some(Wall(8_000)));
    assert_eq!(log.ended(&cron_job, run_id(1), fence, RunStatus::Failure, false), Reply::Done);
    assert_eq!(log.ended(&cron_job, run_id(1), fence, RunStatus::Failure, false), Reply::Done, "it was said before");
    let other = log.ended(&cron_job, run_id(1), fence, RunStatus::Success, false);
    assert_eq!(other, Reply::Refused(CommandError::PassedOver));
    assert_eq!(log.status(&cron_job, run_id(1)), Some(RunStatus::Failure));
    assert_eq!(log.account(&cron_job).last_success, None);
}

#[test]
fn a_word_on_another_fence_is_refused() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let session = log.holder(1, &cron_job);
    let fence = log.claim(&cron_job, session, claim(101, 1));
    let other = Fence(fence.0 + 1);
    assert_eq!(log.started(&cron_job, run_id(1), other), Reply::Refused(CommandError::PassedOver));
    assert_eq!(
        log.ended(&cron_job, run_id(1), other, RunStatus::Success, false),
        Reply::Refused(CommandError::PassedOver)
    );
    assert_eq!(log.attempt(&cron_job, run_id(1), other, session), Reply::Refused(CommandError::PassedOver));
    assert_eq!(log.started(&cron_job, run_id(2), fence), Reply::Refused(CommandError::PassedOver));
}

#[test]
fn a_failed_attempt_is_followed_by_another_under_a_new_fence() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let session = log.holder(1, &cron_job);
    let first = log.start(&cron_job, session, Claim { attempts_max: 2, ..claim(101, 1) });
    assert_eq!(log.attempt(&cron_job, run_id(1), first, session), Reply::Refused(CommandError::NotEnded));
    assert_eq!(log.ended(&cron_job, run_id(1), first, RunStatus::Failure, true), Reply::Done);
    assert_eq!(log.ended(&cron_job, run_id(1), first, RunStatus::Failure, true), Reply::Done, "it was said before");
    assert_eq!(log.run(&cron_job, run_id(1)).last_failure, Some(ended_as(RunStatus::Failure)));
    let Reply::Granted(second) = log.attempt(&cron_job, run_id(1), first, session) else { panic!("not granted") };
    assert!(second > first);
    let run = log.run(&cron_job, run_id(1));
    assert_eq!((run.attempt, run.is_started, run.last_failure), (2, false, None));
    assert_eq!(
        log.ended(&cron_job, run_id(1), first, RunStatus::Success, false),
        Reply::Refused(CommandError::PassedOver)
    );
    log.started(&cron_job, run_id(1), second);
    log.ended(&cron_job, run_id(1), second, RunStatus::Failure, true);
    assert_eq!(log.status(&cron_job, run_id(1)), Some(RunStatus::Failure), "there were two attempts to be made");
}

#[test]
fn a_run_that_was_over_before_its_start_was_reported_has_a_start() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let session = log.holder(1, &cron_job);
    let fence = log.claim(&cron_job, session, Claim { attempts_max: 2, ..claim(101, 1) });
    let end = |at, status| RunEnd { started: Some(Wall(at)), ..ended_as(status) };
    let failed = Command::Ended {
        cron_job: cron_job.clone(),
        run: run_id(1),
        fence,
        end: end(7_000, RunStatus::Failure),
        again: true,
    };
    assert_eq!(log.give(failed), Reply::Done);
    assert_eq!(log.run(&cron_job, run_id(1)).started, Some(Wall(7_000)));
    let Reply::Granted(fence) = log.attempt(&cron_job, run_id(1), fence, session) else { panic!("not granted") };
    let done = Command::Ended {
        cron_job: cron_job.clone(),
        run: run_id(1),
        fence,
        end: end(7_500, RunStatus::Success),
        again: true,
    };
    assert_eq!(log.give(done), Reply::Done);
    assert_eq!(log.run(&cron_job, run_id(1)).started, Some(Wall(7_000)), "that of its first attempt");
}

#[test]
fn success_is_followed_by_nothing() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let session = log.holder(1, &cron_job);
    let fence = log.start(&cron_job, session, Claim { attempts_max: 9, ..claim(101, 1) });
    log.ended(&cron_job, run_id(1), fence, RunStatus::Success, true);
    assert_eq!(log.status(&cron_job, run_id(1)), Some(RunStatus::Success));
}

#[test]
fn a_start_that_is_reported_after_the_end_changes_little() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let session = log.holder(1, &cron_job);
    let fence = log.claim(&cron_job, session, Claim { attempts_max: 2, ..claim(101, 1) });
    log.ended(&cron_job, run_id(1), fence, RunStatus::Failure, true);
    assert_eq!(log.started(&cron_job, run_id(1), fence), Reply::Done);
    let run = log.run(&cron_job, run_id(1));
    assert_eq!((run.started, run.is_started, run.is_waiting()), (Some(Wall(8_000)), false, true));
}

#[test]
fn the_next_attempt_is_its_node_s() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let session = log.holder(1, &cron_job);
    let fence = log.start(&cron_job, session, Claim { attempts_max: 2, ..claim(101, 1) });
    log.ended(&cron_job, run_id(1), fence, RunStatus::Failure, true);
    let other = log.holder(2, &cron_job);
    assert_eq!(log.attempt(&cron_job, run_id(1), fence, other), Reply::Refused(CommandError::NotHolder));
    assert!(
        matches!(log.attempt(&cron_job, run_id(1), fence, session), Reply::Granted(_)),
        "it holds the lease no more"
    );
}

#[test]
fn a_holder_gives_up_a_run_that_waits() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let session = log.holder(1, &cron_job);
    let fence = log.start(&cron_job, session, Claim { attempts_max: 2, ..claim(101, 1) });
    log.ended(&cron_job, run_id(1), fence, RunStatus::Failure, true);
    assert_eq!(log.ended(&cron_job, run_id(1), fence, RunStatus::Aborted, false), Reply::Done);
    assert_eq!(log.status(&cron_job, run_id(1)), Some(RunStatus::Aborted));
}

#[test]
fn a_long_error_is_cut_between_two_characters() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let session = log.holder(1, &cron_job);
    let fence = log.claim(&cron_job, session, claim(101, 1));
    let end = RunEnd { error: Some("ä€".repeat(100_000)), ..ended_as(RunStatus::FailureToStart) };
    let ended = Command::Ended { cron_job: cron_job.clone(), run: run_id(1), fence, end, again: false };
    assert_eq!(log.give(ended.clone()), Reply::Done);
    let error = log.run(&cron_job, run_id(1)).end.unwrap().error.unwrap();
    assert!((250..=256).contains(&error.len()), "{}", error.len());
    assert_eq!(log.give(ended), Reply::Done, "it was said before");
}
