//! The updates that a node receives.

use super::*;

/// What a node knows from all updates so far.
#[derive(Default, PartialEq, Debug)]
pub(super) struct Listener {
    pub(super) known: u64,
    pub(super) cron_jobs: std::collections::BTreeMap<CronKey, CronUpdate>,
    pub(super) singletons: std::collections::BTreeSet<LeaseKey>,
}

impl Listener {
    /// Requests the next update.
    pub(super) fn listen(&mut self, machine: &Machine, node: &NodeKey) {
        let update = machine.update_for(node, self.known);
        if update.is_whole {
            *self = Self::default();
        }
        self.known = update.upto;
        self.cron_jobs.extend(update.cron_jobs.into_iter().map(|cron_job| (cron_job.cron_job.clone(), cron_job)));
        self.singletons.extend(update.singletons);
        for lease in update.gone {
            match lease {
                LeaseKey::Cron(cron_job) => drop(self.cron_jobs.remove(&cron_job)),
                LeaseKey::Singleton(_) => drop(self.singletons.remove(&lease)),
            }
        }
    }
}

#[test]
fn a_holder_receives_its_cron_job_once() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    log.holder(1, &cron_job);
    let first = log.machine.update_for(&node(1), 0);
    assert!(first.is_whole);
    assert_eq!((first.cron_jobs.len(), first.cron_jobs[0].is_held, first.cron_jobs[0].cursor), (1, true, BEGIN));
    let second = log.machine.update_for(&node(1), first.upto);
    assert_eq!((second.is_whole, second.cron_jobs.len()), (false, 0));
    log.ask(&cron_job, 1);
    assert_eq!(log.machine.update_for(&node(1), first.upto).cron_jobs.len(), 1);
}

#[test]
fn a_job_is_its_runner_s_concern_until_the_run_ends() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let session = log.holder(1, &cron_job);
    let fence = log.start(&cron_job, session, claim(101, 1));
    let known = log.machine.applied();
    log.holder(2, &cron_job);
    let passed = log.machine.update_for(&node(1), known);
    assert_eq!((passed.cron_jobs.len(), passed.cron_jobs[0].is_held, passed.gone.len()), (1, false, 0));
    log.ended(&cron_job, run_id(1), fence, RunStatus::Success, false);
    let over = log.machine.update_for(&node(1), passed.upto);
    assert_eq!((over.cron_jobs.len(), over.gone), (0, vec![LeaseKey::Cron(cron_job)]));
}

#[test]
fn singletons_come_and_go() {
    let mut log = Log::default();
    let (session, lease, mut listener) = (log.open(1), singleton("db"), Listener::default());
    listener.listen(&log.machine, &node(1));
    log.give(Command::Grant { lease: lease.clone(), to: Some(session), begin: BEGIN });
    listener.listen(&log.machine, &node(1));
    assert_eq!(listener.singletons, [lease.clone()].into());
    log.give(Command::Release { lease, session });
    listener.listen(&log.machine, &node(1));
    assert_eq!(listener.singletons, [].into());
}

#[test]
fn a_node_that_lags_too_far_gets_the_whole_state() {
    let mut log = Log::default();
    let session = log.open(1);
    let cron_jobs: Vec<CronKey> = (0..1_100).map(|number| cron_job(&format!("job-{number}"))).collect();
    cron_jobs.iter().for_each(|cron_job| assert_eq!(log.grant(cron_job, session), Reply::Done));
    let known = log.machine.applied();
    for cron_job in &cron_jobs[..1_000] {
        log.give(Command::Release { lease: LeaseKey::Cron(cron_job.clone()), session });
    }
    let some = log.machine.update_for(&node(1), known);
    assert_eq!((some.is_whole, some.gone.len(), some.cron_jobs.len()), (false, 1_000, 0));
    for cron_job in &cron_jobs[1_000..1_090] {
        log.give(Command::Release { lease: LeaseKey::Cron(cron_job.clone()), session });
    }
    let all = log.machine.update_for(&node(1), known);
    assert_eq!((all.is_whole, all.gone.len(), all.cron_jobs.len()), (true, 0, 10));
    let rest = log.machine.update_for(&node(1), some.upto);
    assert_eq!((rest.is_whole, rest.gone.len(), rest.cron_jobs.len()), (false, 90, 0));
}

#[test]
fn a_node_that_is_ahead_of_the_machine_gets_no_update() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    log.holder(1, &cron_job);
    let update = log.machine.update_for(&node(1), 999);
    assert_eq!((update.upto, update.is_whole, update.cron_jobs.len()), (log.machine.applied(), false, 0));
}

#[test]
fn a_node_that_left_for_good_is_not_remembered() {
    let (mut log, cron_job) = (Log::default(), cron_job("backup"));
    let session = log.holder(1, &cron_job);
    log.start(&cron_job, session, claim(101, 1));
    log.close(session);
    assert!(log.machine.index.watches.contains_key(&node(1)));
    log.pass(ORPHAN_GRACE);
    assert!(log.machine.index.watches.is_empty());
    assert!(log.machine.update_for(&node(1), 1).is_whole);
}
