//! Queues, the limits on jobs, and jobs in a restored state.

use narun_core::ids::BlobHash;

use super::*;
use crate::job::{JobBlob, JobBody, JobClass, JobGrant, JobQuery, JobState, NewJob, QueueUpdate};
use crate::survey::{Limit, SurveyScope};

fn queue(name: &str) -> ServiceName {
    ServiceName::new(name).unwrap()
}

pub(super) fn job(number: u32, blobs: u8) -> NewJob {
    let id = RunId(*BlobHash::of(&number.to_be_bytes()).0.first_chunk().unwrap());
    let blob = |index| JobBlob { hash: BlobHash::of(&[&id.0[..], &[index]].concat()), size: 1, author: node(1) };
    NewJob {
        submitter: None,
        id,
        request: id.0,
        queue: queue("default"),
        priority: 0,
        body: JobBody::default(),
        class: JobClass(0),
        attempts_max: 1,
        backoff_seconds: 0,
        timeout_seconds: 0,
        on_node_loss: OnNodeLoss::Fail,
        blobs: (0..blobs).map(blob).collect(),
        at: Wall(0),
        like: None,
        owner: String::new(),
        metadata: BTreeMap::new(),
        step: None,
        base: None,
    }
}

impl Log {
    fn submit(&mut self, job: &NewJob) -> Reply {
        self.give(Command::Submit { jobs: vec![job.clone()] })
    }

    /// Submits a job and ends it.
    fn finished(&mut self, job: &NewJob) {
        assert_eq!(self.submit(job), Reply::Submitted(vec![job.id]));
        self.give(Command::Cancel { job: job.id });
    }

    fn update_queue(&mut self, update: QueueUpdate) {
        assert_eq!(self.give(Command::UpdateQueue { queue: queue("default"), update }), Reply::Done);
    }

    fn state_of(&self, job: &NewJob) -> Option<JobState> {
        let query = JobQuery { id: Some(job.id.to_string()), limit: 1, ..JobQuery::default() };
        self.machine.jobs(&query).jobs.first().map(crate::job::Job::state)
    }
}

#[test]
fn the_oldest_finished_jobs_make_space_for_the_blobs_of_new_ones() {
    let mut log = Log::upgraded();
    log.finished(&job(1_000, 0));
    (0..65).for_each(|number| log.finished(&job(number, 64)));
    let kept = [job(0, 0), job(1, 0), job(1_000, 0)].map(|job| log.state_of(&job).is_some());
    assert_eq!(kept, [false, true, true], "only the oldest job with blobs is removed");
}

#[test]
fn finished_jobs_count_until_the_ledger_is_upgraded() {
    let mut log = Log::default();
    (0..64).for_each(|number| log.finished(&job(number, 64)));
    assert_eq!(log.submit(&job(64, 1)), Reply::Refused(CommandError::Full));
}

#[test]
fn a_limit_that_unfinished_jobs_use_up_is_reported_and_removes_no_history() {
    let mut log = Log::upgraded();
    log.finished(&job(1_000, 0));
    (0..64).for_each(|number| drop(log.submit(&job(number, 64))));
    assert_eq!(log.submit(&job(64, 1)), Reply::Refused(CommandError::Full));
    assert!(log.state_of(&job(1_000, 0)).is_some());
    let full = log.machine.survey(SurveyScope::default(), log.machine.time()).full;
    assert_eq!(full.iter().map(|usage| usage.limit).collect::<Vec<_>>(), [Limit::JobBlobs]);
}

#[test]
fn the_queue_that_has_been_idle_longest_makes_space_for_a_new_one() {
    let mut log = Log::upgraded();
    let in_own_queue = |number| NewJob { queue: queue(&format!("q{number}")), ..job(number, 0) };
    log.submit(&in_own_queue(0));
    (1..=1_000).for_each(|number| log.finished(&in_own_queue(number)));
    assert_eq!([0, 1, 2].map(|number| log.state_of(&job(number, 0)).is_some()), [true, false, true]);
}

#[test]
fn two_changes_of_a_queue_both_apply() {
    let mut log = Log::upgraded();
    log.update_queue(QueueUpdate { is_paused: Some(true), ..QueueUpdate::default() });
    log.update_queue(QueueUpdate { kept_max: Some(7), ..QueueUpdate::default() });
    let settings = log.machine.queues()[0].settings;
    assert_eq!((settings.is_paused, settings.kept_max), (true, 7));
}

#[test]
fn a_new_retention_time_applies_to_jobs_that_have_finished() {
    let (mut log, hour) = (Log::upgraded(), Duration::from_secs(3_600));
    log.finished(&job(1, 0));
    log.pass(2 * hour);
    log.finished(&job(2, 0));
    log.update_queue(QueueUpdate { kept_seconds: Some(3_600), ..QueueUpdate::default() });
    assert_eq!([1, 2].map(|number| log.state_of(&job(number, 0)).is_some()), [false, true]);
    log.update_queue(QueueUpdate { kept_seconds: Some(3 * 3_600), ..QueueUpdate::default() });
    log.pass(2 * hour);
    assert!(log.state_of(&job(2, 0)).is_some());
    log.pass(hour);
    assert!(log.state_of(&job(2, 0)).is_none());
}

#[test]
fn jobs_of_a_restored_state_are_held_or_lost() {
    let mut log = Log::upgraded();
    let (session, running, queued) = (log.open(1), job(1, 0), job(2, 0));
    log.give(Command::Submit { jobs: vec![running.clone(), queued.clone()] });
    log.give(Command::AssignJobs { grants: vec![JobGrant { job: running.id, session }] });
    log.machine.pass_over(log.machine.applied() + 1, Wall(5_000_000));
    assert_eq!([&running, &queued].map(|job| log.state_of(job)), [Some(JobState::Lost), Some(JobState::Queued)]);
    assert!(!log.machine.does_job_wait(&queued.id));
    assert_eq!(Machine::decode(&log.machine.freeze().encode()).unwrap(), log.machine);
    log.update_queue(QueueUpdate { is_paused: Some(false), ..QueueUpdate::default() });
    assert!(log.machine.does_job_wait(&queued.id));
}

#[test]
fn commands_of_this_version_wait_for_the_upgrade() {
    let mut log = Log::default();
    let command = Command::UpdateQueue { queue: queue("default"), update: QueueUpdate::default() };
    assert!(!log.machine.is_allowed(&node(1), &command) && !log.machine.is_allowed(&node(1), &Command::Upgrade));
    log.give(Command::Upgrade);
    assert!(log.machine.is_allowed(&node(1), &command));
}
