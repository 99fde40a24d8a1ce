//! Snapshot encoding and decoding.

use super::*;

fn full() -> Log {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let session = log.holder(1, &cron_job);
    log.give(Command::Grant { lease: singleton("db"), to: Some(session), begin: BEGIN });
    let first = log.start(&cron_job, session, claim(101, 1));
    log.ended(&cron_job, run_id(1), first, RunStatus::Success, false);
    log.decide(&cron_job, session, vec![missed(102, 110)], Some(Claim { attempts_max: 3, ..claim(111, 2) }));
    log.ask(&cron_job, 9);
    log.open(2);
    log
}

#[test]
fn a_snapshot_reads_as_it_was() {
    let log = full();
    let frozen = log.machine.freeze();
    assert_eq!(frozen.applied(), log.machine.applied());
    let read = Machine::decode(&frozen.encode()).unwrap();
    assert_eq!(read, log.machine);
    assert_eq!(read.freeze().encode(), frozen.encode());
    assert_eq!(read.account(&cron_job("backup")), log.machine.account(&cron_job("backup")));
}

#[test]
fn a_snapshot_keeps_the_events_that_may_have_yet_to_trigger_workflows() {
    let mut log = full();
    let events = |machine: &Machine, since| machine.happened(since).told;
    let restored = |log: &Log| Machine::decode(&log.machine.freeze().encode()).unwrap();
    log.give(Command::UpgradeTo(Rules::V0_14));
    let since = log.machine.applied();
    let other = cron_job("other");
    let session = log.holder(3, &other);
    log.start(&other, session, claim(101, 3));
    assert_eq!(events(&restored(&log), 0), [], "no workflow has triggers");
    log.give(Command::QueueEvents(Box::default()));
    assert_eq!(events(&log.machine, since).len(), 1);
    assert_eq!(events(&restored(&log), 0), events(&log.machine, since));
}

#[test]
fn a_snapshot_is_of_the_moment_at_which_it_was_frozen() {
    let mut log = full();
    let (frozen, before) = (log.machine.freeze(), log.machine.clone());
    log.ask(&cron_job("backup"), 10);
    assert_ne!(log.machine, before);
    assert_eq!(Machine::decode(&frozen.encode()).unwrap(), before);
}

#[test]
fn bytes_that_are_no_snapshot_are_refused_with_a_reason() {
    let bytes = full().machine.freeze().encode();
    assert!(matches!(Machine::decode(&[]), Err(SnapshotError::Empty)));
    assert!(matches!(Machine::decode(&[&[9], &bytes[1..]].concat()), Err(SnapshotError::Version(9))));
    assert!(matches!(Machine::decode(&bytes[..bytes.len() - 1]), Err(SnapshotError::Damaged(_))));
}

#[test]
fn a_snapshot_that_contradicts_itself_is_refused() {
    type Damage = fn(&mut State);
    let damages: [(&str, Damage); 5] = [
        ("a lease without a session", |state| state.sessions.clear()),
        ("a fence of later", |state| state.applied = 1),
        ("one node twice", |state| {
            let session = state.sessions.values().next().unwrap().clone();
            state.sessions.insert(SessionId(0), session);
        }),
        ("an end before the end", |state| {
            let cron_job = Arc::make_mut(state.cron_jobs.values_mut().next().unwrap());
            cron_job.open[0].end = Some(ended_as(RunStatus::Success));
        }),
        ("one run twice", |state| {
            let cron_job = Arc::make_mut(state.cron_jobs.values_mut().next().unwrap());
            cron_job.open.extend(cron_job.open.clone());
        }),
    ];
    for (what, damage) in damages {
        let mut log = full();
        damage(&mut log.machine.state);
        let read = Machine::decode(&log.machine.freeze().encode());
        assert!(matches!(read, Err(SnapshotError::Contradiction(_))), "{what}: {read:?}");
    }
}
