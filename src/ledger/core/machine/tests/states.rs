//! The locks and versions of Terraform states.

use narun_core::ids::{BlobHash, SecretName, StateName};
use narun_crdt::state::{StateContent, Version};

use super::*;
use crate::job::JobGrant;
use crate::runner::attempt_of;
use crate::states::{StateChange, StateConflict, StateLock, StepAttempt};

fn lock(id: &str, step: Option<StepAttempt>) -> StateChange {
    let operation = "apply".to_owned();
    StateChange::Lock(StateLock { id: id.to_owned(), operation, by: String::new(), at: Wall(0), step })
}

fn write(number: u64, lock: Option<&str>, step: Option<StepAttempt>) -> StateChange {
    let (blob, key) = (BlobHash::of(format!("{number} {lock:?}").as_bytes()), SecretName::internal("states", "a"));
    let lineage = String::new();
    let content = StateContent { blob, blob_size: 1, key, digest: blob, size: 1, serial: 1, lineage, resources: None };
    let version = Version { number, content, author: node(1), by: String::new(), at: Wall(0), job: None };
    StateChange::Write { number, version: Some(Box::new(version)), lock: lock.map(str::to_owned), step }
}

impl Log {
    fn change_state(&mut self, name: &str, change: StateChange) -> Reply {
        self.give(Command::ChangeState { name: StateName::new(name).unwrap(), change: Box::new(change) })
    }

    fn conflict(&mut self, change: StateChange) -> Option<StateConflict> {
        let Reply::State(_, conflict) = self.change_state("prod", change) else { panic!("the command is refused") };
        conflict
    }

    /// A step that holds the lock `step`, and whose node is then lost.
    fn lost_step(&mut self) -> Option<StepAttempt> {
        let (session, job) = (self.open(1), super::jobs::job(1, 0));
        self.give(Command::Submit { jobs: vec![job.clone()] });
        self.give(Command::AssignJobs { grants: vec![JobGrant { job: job.id, session }] });
        let fence = self.machine.job(&job.id).unwrap().run.fence;
        let step = Some(StepAttempt { job: job.id, attempt: attempt_of(job.id, fence) });
        assert_eq!(self.conflict(lock("step", step)), None);
        assert_eq!(self.conflict(lock("other", None)), Some(StateConflict::Locked));
        self.close(session);
        self.pass(ORPHAN_GRACE);
        self.give(Command::Tick);
        step
    }
}

#[test]
fn one_client_holds_the_lock_and_may_repeat_its_requests() {
    let mut log = Log::upgraded();
    let steps = [
        (lock("a", None), None),
        (lock("a", None), None),
        (lock("b", None), Some(StateConflict::Locked)),
        (write(1, None, None), Some(StateConflict::Locked)),
        (write(1, Some("a"), None), None),
        (write(1, Some("a"), None), None),
        (StateChange::Unlock(Some("b".to_owned())), Some(StateConflict::Locked)),
        (StateChange::Unlock(None), None),
        (write(2, Some("a"), None), Some(StateConflict::LockLost)),
        (write(1, None, None), Some(StateConflict::Overtaken)),
        (write(7, None, None), None),
    ];
    for (change, conflict) in steps {
        assert_eq!(log.conflict(change.clone()), conflict, "{change:?}");
    }
    assert_eq!(Machine::decode(&log.machine.freeze().encode()).unwrap(), log.machine);
}

#[test]
fn an_interrupted_apply_is_reported_until_its_lock_is_released_by_id() {
    let mut log = Log::upgraded();
    log.lost_step();
    let unlock = |id: &str| StateChange::Unlock(Some(id.to_owned()));
    let marks = |log: &Log| log.machine.interrupted_states().map(|(_, lock)| lock.id).collect::<Vec<_>>();
    for change in
        [lock("a", None), unlock("a"), lock("b", None), write(1, Some("b"), None), unlock("b"), unlock("step")]
    {
        assert_eq!(marks(&log), ["step"], "before {change:?}");
        assert_eq!(log.conflict(change), None);
    }
    assert!(marks(&log).is_empty());
}

#[test]
fn a_step_releases_only_its_own_lock_and_mark() {
    let mut log = Log::upgraded();
    let step = log.lost_step().unwrap();
    assert_eq!(log.conflict(lock("user", None)), None);
    let other = StepAttempt { attempt: step.job, ..step };
    let cases = [(other, None, 1), (other, Some("user"), 1), (other, Some("step"), 1), (step, Some("plan"), 1)];
    for (step, id, marks) in cases.into_iter().chain([(step, None, 0)]) {
        assert_eq!(log.conflict(StateChange::Release { step, id: id.map(str::to_owned) }), None);
        assert_eq!(log.machine.interrupted_states().count(), marks, "{id:?}");
        assert!(log.machine.states(None).values().all(|row| row.lock.as_ref().is_some_and(|lock| lock.id == "user")));
    }
}

#[test]
fn a_lost_step_leaves_no_lock_but_may_still_save_its_changes() {
    let mut log = Log::upgraded();
    let step = log.lost_step();
    assert!(log.machine.states(None).values().all(|row| row.lock.is_none()));
    assert_eq!(log.conflict(write(1, Some("step"), step)), None);
}

#[test]
fn a_lost_step_cannot_overwrite_the_work_of_another_client() {
    for others in [vec![write(1, None, None)], vec![lock("other", None), StateChange::Unlock(None)]] {
        let mut log = Log::upgraded();
        let step = log.lost_step();
        others.into_iter().for_each(|change| assert_eq!(log.conflict(change), None));
        assert_eq!(log.conflict(write(2, Some("step"), step)), Some(StateConflict::LockLost));
    }
}

#[test]
fn deleted_states_do_not_use_up_the_limit() {
    let mut log = Log::upgraded();
    for number in 0..STATES_MAX {
        log.change_state(&format!("s{number}"), write(1, None, None));
    }
    assert_eq!(log.change_state("prod", write(1, None, None)), Reply::Refused(CommandError::Full));
    log.change_state("s0", StateChange::Write { number: 2, version: None, lock: None, step: None });
    assert_eq!(log.conflict(write(1, None, None)), None);
}
