//! Sessions, and the runs of nodes that lose theirs.

use super::*;

#[test]
fn a_boot_that_asks_twice_gets_one_session() {
    let mut log = Log::default();
    let session = log.open_boot(1, 7);
    assert_eq!(log.open_boot(1, 7), session);
    assert_eq!(log.machine.session(session), Some(node(1)));
}

#[test]
fn another_boot_ends_the_session_and_its_leases() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let first = log.holder(1, &cron_job);
    let second = log.open_boot(1, 2);
    assert_ne!(first, second);
    assert_eq!(log.machine.session(first), None);
    assert_eq!(log.machine.session_of(&node(1)), Some(second));
    assert_eq!(log.account(&cron_job).holder, None);
    assert_eq!(log.decide(&cron_job, first, vec![missed(101, 101)], None), Reply::Refused(CommandError::NoSession));
}

#[test]
fn a_session_ends_once() {
    let mut log = Log::default();
    let session = log.open(1);
    log.close(session);
    assert_eq!(log.give(Command::Close { session }), Reply::Refused(CommandError::NoSession));
}

#[test]
fn a_run_that_was_not_started_is_lost_with_the_session() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let session = log.holder(1, &cron_job);
    let fence = log.claim(&cron_job, session, claim(101, 1));
    log.close(session);
    assert_eq!(log.status(&cron_job, run_id(1)), Some(RunStatus::Lost));
    assert_eq!(log.started(&cron_job, run_id(1), fence), Reply::Refused(CommandError::PassedOver));
}

#[test]
fn a_run_that_was_started_waits_for_its_node() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let session = log.holder(1, &cron_job);
    let fence = log.start(&cron_job, session, claim(101, 1));
    log.close(session);
    log.pass(ORPHAN_GRACE - Duration::from_millis(1));
    assert_eq!(log.status(&cron_job, run_id(1)), None);
    log.open_boot(1, 2);
    log.pass(ORPHAN_GRACE * 2);
    assert_eq!(log.run(&cron_job, run_id(1)).orphaned, None);
    assert_eq!(log.ended(&cron_job, run_id(1), fence, RunStatus::Success, false), Reply::Done);
    assert_eq!(log.status(&cron_job, run_id(1)), Some(RunStatus::Success));
}

#[test]
fn nobody_waits_longer_than_the_grace() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let session = log.holder(1, &cron_job);
    let fence = log.start(&cron_job, session, claim(101, 1));
    log.close(session);
    assert!(!log.machine.is_due(log.machine.time() + (ORPHAN_GRACE - Duration::from_millis(1))));
    assert!(log.machine.is_due(log.machine.time() + ORPHAN_GRACE));
    log.pass(ORPHAN_GRACE);
    assert_eq!(log.status(&cron_job, run_id(1)), Some(RunStatus::Lost));
    assert_eq!(log.run(&cron_job, run_id(1)).end.unwrap().at, Wall(1_000_000).plus(log.now));
    log.open_boot(1, 2);
    let late = log.ended(&cron_job, run_id(1), fence, RunStatus::Success, false);
    assert_eq!(late, Reply::Refused(CommandError::PassedOver));
}

#[test]
fn time_never_goes_back() {
    let mut log = Log::default();
    log.pass(Duration::from_secs(5));
    log.now = Duration::from_secs(1);
    log.open(1);
    assert_eq!(log.machine.time(), LedgerTime(5_000));
}

#[test]
fn under_rerun_another_node_makes_another_attempt() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let first = log.holder(1, &cron_job);
    let fence = log.start(&cron_job, first, Claim { on_node_loss: OnNodeLoss::Rerun, ..claim(101, 1) });
    log.close(first);
    let second = log.holder(2, &cron_job);
    assert_eq!(
        log.attempt(&cron_job, run_id(1), fence, second),
        Reply::Refused(CommandError::NotHolder),
        "in its grace"
    );
    log.pass(ORPHAN_GRACE);
    assert_eq!(log.run(&cron_job, run_id(1)).node, None);
    let Reply::Granted(later) = log.attempt(&cron_job, run_id(1), fence, second) else { panic!("not granted") };
    assert!(later > fence);
    let run = log.run(&cron_job, run_id(1));
    assert_eq!((run.node, run.attempt, run.attempts_max, run.reruns), (Some(node(2)), 2, 1, 1));
    let late = log.ended(&cron_job, run_id(1), fence, RunStatus::Success, false);
    assert_eq!(late, Reply::Refused(CommandError::PassedOver));
}

#[test]
fn a_lost_node_that_comes_back_before_the_rerun_is_believed() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let session = log.holder(1, &cron_job);
    let fence = log.start(&cron_job, session, Claim { on_node_loss: OnNodeLoss::Rerun, ..claim(101, 1) });
    log.close(session);
    log.pass(ORPHAN_GRACE);
    let again = log.started(&cron_job, run_id(1), fence);
    assert_eq!(again, Reply::Refused(CommandError::PassedOver), "the slot belongs to another node");
    assert_eq!(log.ended(&cron_job, run_id(1), fence, RunStatus::Success, false), Reply::Done);
    assert_eq!(log.status(&cron_job, run_id(1)), Some(RunStatus::Success));
}

#[test]
fn a_run_is_restarted_for_three_lost_nodes_and_no_more() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let mut session = log.holder(1, &cron_job);
    let mut fence = log.start(&cron_job, session, Claim { on_node_loss: OnNodeLoss::Rerun, ..claim(101, 1) });
    for lost in 2..5 {
        log.close(session);
        log.pass(ORPHAN_GRACE);
        session = log.holder(lost, &cron_job);
        let Reply::Granted(next) = log.attempt(&cron_job, run_id(1), fence, session) else { panic!("attempt {lost}") };
        fence = next;
    }
    log.close(session);
    assert_eq!(log.status(&cron_job, run_id(1)), Some(RunStatus::Lost));
}

#[test]
fn between_two_attempts_nothing_is_lost_with_a_node() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let first = log.holder(1, &cron_job);
    let fence = log.start(&cron_job, first, Claim { attempts_max: 2, ..claim(101, 1) });
    assert_eq!(log.ended(&cron_job, run_id(1), fence, RunStatus::Failure, true), Reply::Done);
    log.close(first);
    let second = log.holder(2, &cron_job);
    assert!(matches!(log.attempt(&cron_job, run_id(1), fence, second), Reply::Granted(_)));
    let run = log.run(&cron_job, run_id(1));
    assert_eq!((run.node, run.attempt, run.reruns), (Some(node(2)), 2, 0));
}
