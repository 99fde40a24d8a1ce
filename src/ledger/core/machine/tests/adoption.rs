//! Attempts whose node returns after they were given up.

use super::*;
use crate::job::{JobGrant, JobState, NewJob};
use crate::runner::attempt_of;

impl Log {
    fn under(rules: Rules) -> Self {
        let mut log = Self::upgraded();
        log.give(Command::UpgradeTo(rules));
        log
    }

    fn lose(&mut self, session: SessionId) {
        self.close(session);
        self.pass(self.machine.grace());
    }

    fn come_back(&mut self, number: u8, run: RunId, fence: Fence) {
        self.give(Command::Open { node: node(number), boot_id: 2, attempts: vec![attempt_of(run, fence)] });
        let (index, built) = (&self.machine.index, Index::build(&self.machine.state));
        let [jobs, built_jobs] =
            [&index.jobs, &built.jobs].map(|it| (&it.queues, &it.on, &it.expiring, &it.finished, &it.unfinished));
        assert_eq!((jobs, &index.runs, &index.orphans), (built_jobs, &built.runs, &built.orphans));
        assert_eq!(Machine::decode(&self.machine.freeze().encode()).unwrap(), self.machine);
    }

    fn assign(&mut self, job: RunId, session: SessionId) -> Fence {
        self.give(Command::AssignJobs { grants: vec![JobGrant { job, session }] });
        self.machine.job(&job).unwrap().run.fence
    }

    /// Submits a job, and loses node 1 while it has the job.
    fn lost_job(&mut self, on_node_loss: OnNodeLoss) -> (RunId, Fence) {
        let (session, job) = (self.open(1), NewJob { on_node_loss, ..super::jobs::job(1, 0) });
        self.give(Command::Submit { jobs: vec![job.clone()] });
        let fence = self.assign(job.id, session);
        self.lose(session);
        (job.id, fence)
    }

    fn place_of(&self, job: RunId) -> (JobState, Option<NodeKey>) {
        self.machine.job(&job).map(|job| (job.state(), job.node())).unwrap()
    }
}

#[test]
fn a_job_is_adopted_from_the_rules_of_0_14_on() {
    for (rules, state) in [(Rules::V0_13, JobState::Lost), (Rules::V0_14, JobState::Running)] {
        let mut log = Log::under(rules);
        let (job, fence) = log.lost_job(OnNodeLoss::Fail);
        log.come_back(2, job, fence);
        assert_eq!(log.place_of(job).0, JobState::Lost, "another node cannot claim the attempt");
        log.come_back(1, job, fence);
        assert_eq!(log.place_of(job).0, state);
    }
}

#[test]
fn a_job_that_waits_for_a_rerun_is_adopted_until_it_is_assigned() {
    for is_assigned in [false, true] {
        let mut log = Log::under(Rules::V0_14);
        let (job, fence) = log.lost_job(OnNodeLoss::Rerun);
        if is_assigned {
            let session = log.open(2);
            log.assign(job, session);
        }
        log.come_back(1, job, fence);
        assert_eq!(log.place_of(job).1, Some(node(1 + u8::from(is_assigned))));
        assert_eq!(log.machine.job(&job).unwrap().run.reruns, u32::from(is_assigned));
    }
}

#[test]
fn a_job_that_a_user_has_cancelled_or_retried_stays_lost() {
    let retry = |job| Command::Submit { jobs: vec![NewJob { like: Some(job), ..super::jobs::job(2, 0) }] };
    for command in [|job| Command::Cancel { job }, retry] {
        let mut log = Log::under(Rules::V0_14);
        let (job, fence) = log.lost_job(OnNodeLoss::Fail);
        log.give(command(job));
        log.come_back(1, job, fence);
        assert_eq!(log.place_of(job).0, JobState::Lost);
    }
}

#[test]
fn a_run_is_adopted_unless_a_later_slot_has_replaced_it() {
    for (overlap, status) in [(Overlap::Skip, None), (Overlap::Replace, Some(RunStatus::Lost))] {
        let (mut log, key) = (Log::under(Rules::V0_14), cron_job("sync"));
        let session = log.holder(1, &key);
        let fence = log.start(&key, session, claim(101, 1));
        log.lose(session);
        let session = log.holder(2, &key);
        log.start(&key, session, Claim { overlap, ..claim(102, 2) });
        log.come_back(1, run_id(1), fence);
        assert_eq!(log.status(&key, run_id(1)), status);
        log.ended(&key, run_id(1), fence, RunStatus::Success, false);
        assert_eq!(log.status(&key, run_id(1)), status.or(Some(RunStatus::Success)));
    }
}

#[test]
fn an_adopted_run_is_retried_only_if_that_cannot_overlap_a_later_run() {
    for (overlap, status) in [(Overlap::Allow, None), (Overlap::Skip, Some(RunStatus::Failure))] {
        let (mut log, key) = (Log::under(Rules::V0_14), cron_job("sync"));
        let session = log.holder(1, &key);
        let fence = log.start(&key, session, Claim { attempts_max: 2, ..claim(101, 1) });
        log.lose(session);
        let session = log.holder(2, &key);
        log.start(&key, session, Claim { overlap, ..claim(102, 2) });
        log.come_back(1, run_id(1), fence);
        log.ended(&key, run_id(1), fence, RunStatus::Failure, true);
        assert_eq!(log.status(&key, run_id(1)), status);
    }
}

#[test]
fn the_grace_period_is_a_setting() {
    let (mut log, key) = (Log::under(Rules::V0_14), cron_job("sync"));
    log.give(Command::SetGrace { seconds: 60 });
    let session = log.holder(1, &key);
    log.start(&key, session, claim(101, 1));
    log.close(session);
    log.pass(Duration::from_secs(59));
    assert_eq!(log.status(&key, run_id(1)), None);
    log.pass(Duration::from_secs(1));
    assert_eq!(log.status(&key, run_id(1)), Some(RunStatus::Lost));
}
