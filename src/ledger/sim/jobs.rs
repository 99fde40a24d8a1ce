//! The jobs of a simulation: what users submit, and how their programs behave.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use narun_core::ids::{RunId, ServiceName};
use narun_core::time::Wall;
use narun_ledger::command::CronKey;
use narun_ledger::job::{ClassSample, JobBody, JobClass, NewJob, Offer};
use narun_ledger::run::OnNodeLoss;

use super::history::Moment;
use super::keeper::Behaviour;

/// How many jobs a host runs concurrently.
const SLOTS: u32 = 4;

/// The number of classes. Every host can run all of them once it has evaluated them.
const CLASSES: u64 = 3;

/// A job as a user knows it.
pub(super) struct Submitted {
    pub(super) new: NewJob,
    /// The ID that the ledger returned.
    pub(super) id: Option<RunId>,
    /// When the ledger accepted the cancellation.
    pub(super) cancelled: Option<Moment>,
}

/// The key under which the programs of jobs are recorded.
pub(super) fn key() -> CronKey {
    CronKey { is_workflow: false, name: ServiceName::new("task").expect("it is a name"), node: None }
}

pub(super) fn is_job(cron_job: &CronKey) -> bool {
    *cron_job == key()
}

pub(super) fn draw(random: &mut StdRng, at: Wall) -> NewJob {
    let id = RunId(random.random());
    NewJob {
        submitter: None,
        id,
        request: id.0,
        queue: ServiceName::new(["default", "builds"][random.random_range(0..2)]).expect("it is a name"),
        priority: random.random_range(0..3),
        body: JobBody(vec![0; random.random_range(0..200)]),
        class: JobClass(random.random_range(0..CLASSES)),
        attempts_max: random.random_range(1..4),
        backoff_seconds: 1,
        timeout_seconds: [0, 4][random.random_range(0..2)],
        on_node_loss: if random.random() { OnNodeLoss::Rerun } else { OnNodeLoss::Fail },
        blobs: Vec::new(),
        at,
        like: None,
        owner: String::new(),
        metadata: std::collections::BTreeMap::new(),
        step: None,
        base: None,
    }
}

/// How a job's program behaves, derived from the job's ID.
pub(super) fn behaviour(job: &NewJob) -> Behaviour {
    let mut random = StdRng::seed_from_u64(u64::from_be_bytes(*job.id.0.first_chunk().expect("eight of sixteen")));
    let runs_for = match (random.random_range(0..10) < 3, job.step) {
        (true, None) => 500..14_000,
        // Eight sequential steps must finish within the fault-free period at the end.
        (true, Some(_)) => 500..3_000,
        (false, _) => 20..500,
    };
    Behaviour { runs_for, failures: [0, 0, 10, 40][random.random_range(0..4)] }
}

/// A host's offer after it has evaluated these classes.
pub(super) fn offer(known: &mut BTreeSet<JobClass>, asked: Vec<ClassSample>) -> Offer {
    known.extend(asked.into_iter().map(|sample| sample.class));
    Offer { slots: SLOTS, able: known.iter().copied().collect(), unable: Vec::new(), takes_blob_changes: true }
}
