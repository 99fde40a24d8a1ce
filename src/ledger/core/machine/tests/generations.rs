//! The generations of volumes.

use narun_core::ids::InstanceId;

use super::*;
use crate::generation::{GenerationCommand, Purpose};

const OUTDATED: Reply = Reply::Refused(CommandError::Outdated);

fn present(log: &mut Log, purpose: Purpose, known: u64) -> Reply {
    let instance = InstanceId { service: ServiceName::new("db").unwrap(), index: 0 };
    log.give(Command::Generation(GenerationCommand { instance, known, purpose }))
}

#[test]
fn of_two_concurrent_requests_one_gets_a_generation() {
    let mut log = Log::upgraded();
    assert_eq!(present(&mut log, Purpose::Raise, 0), Reply::Generation(1));
    assert_eq!(present(&mut log, Purpose::Raise, 0), OUTDATED);
    assert_eq!(present(&mut log, Purpose::Raise, 1), Reply::Generation(2));
    // Its proposer has died before it wrote the catalog.
    log.pass(Duration::from_secs(10));
    assert_eq!(present(&mut log, Purpose::Raise, 1), Reply::Generation(3));
    // The catalog is ahead of a ledger that was recovered.
    assert_eq!(present(&mut log, Purpose::Raise, 7), Reply::Generation(8));
}

#[test]
fn no_failover_starts_while_the_lease_is_held() {
    let mut log = Log::upgraded();
    let session = log.open(1);
    log.give(Command::Grant { lease: singleton("db"), to: Some(session), begin: Slot(0) });
    assert_eq!(present(&mut log, Purpose::FailOver, 0), Reply::Refused(CommandError::Held));
    log.close(session);
    assert_eq!(present(&mut log, Purpose::FailOver, 0), Reply::Generation(1));
}

#[test]
fn a_generation_fences_earlier_ones_only_once_it_has_started() {
    let mut log = Log::upgraded();
    present(&mut log, Purpose::Raise, 0);
    assert_eq!(present(&mut log, Purpose::Start, 0), Reply::Generation(0));
    assert_eq!(present(&mut log, Purpose::Start, 1), Reply::Generation(1));
    log.pass(Duration::from_secs(60));
    assert_eq!([Purpose::Start, Purpose::FailOver].map(|purpose| present(&mut log, purpose, 0)), [OUTDATED, OUTDATED]);
}
