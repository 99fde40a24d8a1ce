//! Jobs, which the same ledger assigns: each runs once, and none is forgotten.

use narun_ledger::command::{Command, Reply};
use narun_ledger::job::{JobQuery, JobState};
use narun_ledger::question::{Answer, Question};
use narun_spec::{JobSpec, OnNodeLoss, QUEUE_DEFAULT};

use super::*;

/// The number of jobs and the interval between submissions.
const JOBS: u64 = 40;
const SUBMIT_EVERY: Duration = Duration::from_millis(500);

/// Every job must finish within this time, whatever happens to its node.
const END_WITHIN: Duration = Duration::from_secs(120);

/// Submits a job at a host, retrying until a leader accepts it.
pub(super) async fn submit(world: &mut World, host: usize, number: u64, on_node_loss: OnNodeLoss) -> RunId {
    let program = Program::Ends { code: 0, after_ms: 100 + number * 977 % 6_000 };
    submit_program(world, host, number, program, on_node_loss).await
}

pub(super) async fn submit_program(
    world: &mut World,
    host: usize,
    number: u64,
    program: Program,
    on_node_loss: OnNodeLoss,
) -> RunId {
    let deployment = Deployment::new("job", &format!("job-{number}"), anywhere(1)).program(program);
    let spec = JobSpec {
        queue: service_name(QUEUE_DEFAULT),
        priority: 0,
        max_retries: 0,
        retry_backoff_seconds: 2,
        timeout_seconds: 0,
        on_node_loss,
        terminal: None,
        checkout: None,
    };
    let (shelf, blob, size) = (world.hosts[host].shelf.clone(), deployment.blob, deployment.size);
    let stored = tokio::spawn(async move { shelf.import(blob, size).await });
    world.answer(stored).await;
    let job = match world.ask(host, deployment.submission(spec)).await {
        Some(Ok(Response::JobPrepared(job))) => *job,
        other => panic!("n{host} was asked for a job and answered {other:?}"),
    };
    loop {
        // The submission is idempotent, on any node.
        let asked = *world.up().first().expect("a node runs");
        let ledger = world.hosts[asked].running.as_ref().and_then(|running| running.ledger.clone());
        let ledger = ledger.expect("it runs, with a ledger");
        let question = Question::Propose(Command::Submit { jobs: vec![job.clone()] });
        let answer = tokio::spawn(async move { ledger.ask(question).await });
        match world.answer(answer).await {
            Answer::Applied { reply: Reply::Submitted(ids), .. } => return ids[0],
            _ => world.run_for(Duration::from_millis(200)).await,
        }
    }
}

/// Waits until every job has finished, and checks the records against the stamps. Returns the number of jobs in each
/// state.
pub(super) async fn settled(world: &mut World, ids: &[RunId]) -> BTreeMap<JobState, usize> {
    let end = tokio::time::Instant::now() + END_WITHIN;
    loop {
        let ledger = world.hosts[*world.up().first().expect("a node runs")].running.as_ref();
        let ledger = ledger.and_then(|running| running.ledger.clone()).expect("it has a ledger");
        let query = JobQuery { limit: 200, ..JobQuery::default() };
        let asked = tokio::spawn(async move { ledger.ask(Question::Jobs(query)).await });
        let Answer::Jobs(page) = world.answer(asked).await else {
            world.run_for(Duration::from_secs(1)).await;
            continue;
        };
        assert_eq!(page.jobs.len(), ids.len(), "each was taken once");
        let open: Vec<_> = page.jobs.iter().filter(|job| job.run.end.is_none()).collect();
        if !open.is_empty() {
            assert!(tokio::time::Instant::now() < end, "they do not end: {open:#?}");
            world.run_for(Duration::from_secs(1)).await;
            continue;
        }
        let mut states = BTreeMap::new();
        for job in page.jobs {
            assert!(ids.contains(&job.run.id));
            let stamps: Vec<_> =
                world.stamps.all().into_iter().filter(|stamp| stamp.run == job.run.id.to_string()).collect();
            *states.entry(job.state()).or_default() += 1;
            if job.state() != JobState::Succeeded {
                eprintln!("not succeeded: {:?}, {stamps:?}", job.run);
            }
            if job.run.on_node_loss == narun_ledger::run::OnNodeLoss::Fail {
                assert!(stamps.len() <= 1, "it ran more than once: {stamps:?}");
            }
            if job.state() == JobState::Succeeded {
                assert!(stamps.iter().any(|stamp| stamp.ended.is_some()), "it never ran to its end: {job:?}");
            }
        }
        return states;
    }
}

/// Kills, partitions, crashes and pauses hosts while jobs are submitted and run.
async fn through_faults(mut world: World, on_node_loss: OnNodeLoss) -> BTreeMap<JobState, usize> {
    let mut ids = Vec::new();
    for number in 0..JOBS {
        let ends = [0, *world.up().last().expect("a node runs")];
        let host = ends[usize::from(number % 2 == 1)];
        ids.push(submit(&mut world, host, number, on_node_loss).await);
        world.run_for(SUBMIT_EVERY).await;
        match number {
            4 => world.kill(4).await,
            14 => split(&world, &[3]),
            24 => world.crash(2).await,
            34 => world.stall(1, true),
            // One fault at a time, because accepting a job needs a majority.
            12 | 22 | 32 | 38 => world.heal(&[]).await,
            _ => {}
        }
    }
    settled(&mut world, &ids).await
}

#[test]
fn jobs_run_once_through_faults_and_lost_ones_are_reported() {
    let name = "jobs_run_once_through_faults_and_lost_ones_are_reported";
    scenario_with_ledger(name, 5, async |world| {
        let states = through_faults(world, OnNodeLoss::Fail).await;
        let known = [JobState::Succeeded, JobState::Lost].map(|state| states.get(&state).copied().unwrap_or_default());
        assert_eq!(known.iter().sum::<usize>() as u64, JOBS, "{states:?}");
        assert!(known[0] as u64 > JOBS / 2, "{states:?}");
    });
}

#[test]
fn jobs_that_may_run_again_all_succeed() {
    scenario_with_ledger("jobs_that_may_run_again_all_succeed", 5, async |world| {
        let states = through_faults(world, OnNodeLoss::Rerun).await;
        assert_eq!(states, BTreeMap::from([(JobState::Succeeded, usize::try_from(JOBS).unwrap())]));
    });
}
