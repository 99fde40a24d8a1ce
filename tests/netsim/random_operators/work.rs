//! The jobs and workflows that operators run, and the checks of their results.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;

use narun_core::ids::WorkflowRunId;
use narun_ledger::command::CronKey;
use narun_ledger::job::{JobQuery, JobState};
use narun_ledger::question::{Answer, Question};
use narun_ledger::run::Trigger;
use narun_ledger::time::Slot;
use narun_ledger::workflow_run::{WorkflowRun, WorkflowRunQuery};
use narun_spec::workflow::graph::Outcome;

use super::Story;
use crate::faults::{Fault, strike};
use crate::network::Weather;
use crate::operations::{Deployment, anywhere, service_name};
use crate::operator::Operator;
use crate::program::Program;
use crate::random;

/// The interval of the scheduled workflow, in seconds.
const EVERY: u64 = 10;

/// The workflows by name. `held` is like `infra`, for a plan that no other run makes stale.
const WORKFLOWS: [(&str, &str); 5] = [
    ("tick", "on: {cron: {schedule: '*/10 * * * * *', catchUp: all}}\nsteps: [{run: ends 0 200}]"),
    ("infra", PLAN_AND_APPLY),
    ("held", PLAN_AND_APPLY),
    ("flaky", "steps: [{name: first, run: ends 0 100}, {name: second, run: ends 1 3000}]"),
    (
        "wide",
        "steps:
  - {name: build, run: ends 0 900, workspace: w}
  - {name: test, run: ends 0 1500, matrix: {part: [a, b, c]}, env: [{name: KEY, valueFromSecret: key}]}
  - {name: ship, run: ends 0 300, workspace: w}",
    ),
];

const PLAN_AND_APPLY: &str = "steps:
  - {name: plan, run: ends 0 300, plan: {file: p, text: t}}
  - {name: sure, approve: Apply it?}
  - {name: apply, apply: plan, run: ends 0 3000}";

/// How long operators work, and faults last, in one round.
const ROUND_SECONDS: u64 = 24;

pub(super) fn in_states(workflow: Option<&str>, states: &[&str]) -> WorkflowRunQuery {
    let (workflow, states) = (workflow.map(service_name), states.iter().map(ToString::to_string).collect());
    WorkflowRunQuery { workflow, states, limit: 200, ..WorkflowRunQuery::default() }
}

impl Story {
    pub(super) async fn deploy_workflows(&mut self) {
        self.insist("a secret", async |at| at.set_secret("key", BTreeSet::new()).await.ok()).await;
        for (name, text) in WORKFLOWS {
            narun_spec::workflow::Workflow::parse(&format!("name: {name}\n{text}")).expect("the workflow is valid");
            self.insist("a workflow", move |at| async move { at.deploy_workflow(name, text).await.ok() }).await;
        }
    }

    /// Starts a random request at a random node, without waiting for it.
    pub(super) fn request_something(&mut self) {
        if self.members().is_empty() {
            return;
        }
        let (at, name) = (self.any_operator(), self.name("x"));
        let (choice, after_ms) = (self.stream.random_range(0..10), self.stream.random_range(50..4_000));
        tokio::spawn(async move {
            let job = Deployment::new("job", &name, anywhere(1)).program(Program::Ends { code: 0, after_ms });
            match choice {
                0..3 => drop(at.submit_job(job).await),
                3 => drop(at.run_workflow("wide").await),
                4..6 => drop(at.run_workflow("infra").await),
                6..8 => approve_newest(&at).await.unwrap_or_default(),
                8 => drop(at.set_secret(&name, BTreeSet::new()).await),
                _ => drop(at.add_file(&name, after_ms * 1_000).await),
            }
        });
    }

    fn random_fault(&mut self) -> Fault {
        let host = self.any_member();
        match self.stream.random_range(0..6) {
            0 => Fault::Crash(host),
            1 => Fault::Kill(host),
            2 => Fault::Stall(host),
            3 => Fault::Keeper(host),
            _ => Fault::Partition(vec![host]),
        }
    }

    /// Sends requests for a while, during which up to two faults strike, and then heals them.
    pub(super) async fn work_under_faults(&mut self) {
        let strikes = [(); 2].map(|()| self.stream.random_range(0..ROUND_SECONDS));
        for second in 0..ROUND_SECONDS {
            if strikes.contains(&second) && !self.members().is_empty() {
                let fault = self.random_fault();
                strike(&mut self.world, fault).await;
                self.count("faults", 1);
            }
            self.request_something();
            let pause = random::millis(&mut self.stream, 500, 1_500);
            self.world.run_for(pause).await;
        }
        self.world.fabric.set_weather(Weather::FAIR);
        self.world.heal(&[]).await;
        self.settle().await;
        self.note_slots().await;
    }

    /// Records the ledger's runs of the scheduled workflow, and checks that it accounts for every slot.
    pub(super) async fn note_slots(&mut self) {
        let history = async |at: Operator| match at
            .ask(Question::History { cron_job: CronKey::of_workflow(&service_name("tick")) })
            .await
        {
            Answer::History(account) => account,
            _ => None,
        };
        let account = self.insist("the history of a workflow", history).await;
        let mut covered = BTreeSet::new();
        for run in &account.runs {
            let Trigger::Slot(slot) = run.trigger else { continue };
            self.slots.entry(slot).or_default().extend(run.workflow_run.map(|id| id.to_string()));
            covered.insert(slot);
        }
        let Some(oldest) = covered.first().copied() else { return };
        for slot in (oldest.0..=account.cursor.0).step_by(EVERY as usize).map(Slot) {
            let is_gap = account.gaps.iter().any(|gap| (gap.first..=gap.last).contains(&slot));
            assert!(covered.contains(&slot) != is_gap, "the slot {slot} has no record, or two: {account:#?}");
        }
    }

    /// Waits until a run satisfies `is_so`.
    pub(super) async fn until_run(&mut self, id: WorkflowRunId, is_so: fn(&WorkflowRun) -> bool) -> WorkflowRun {
        self.insist("a run gets on", move |at| async move { at.workflow_run(id).await.filter(is_so) }).await
    }

    /// Starts a run of a workflow with a plan, and waits until it asks for approval.
    pub(super) async fn waiting_run(&mut self, workflow: &'static str) -> WorkflowRunId {
        let id = self.insist("a run starts", move |at| async move { at.run_workflow(workflow).await }).await;
        let run = self.until_run(id, |run| run.brief().state != "running").await;
        assert_eq!(run.brief().state, "waiting", "{run:#?}");
        id
    }

    /// Makes operators compete, in a world without faults.
    pub(super) async fn race(&mut self) {
        let (one, other) = (self.any_operator(), self.any_operator());
        let id = self.insist("a run starts", async |at| at.run_workflow("flaky").await).await;
        self.until_run(id, |run| run.end.is_some()).await;
        let (first, second) = (one.clone(), other.clone());
        let retries = self.wait(async move { tokio::join!(first.retry(id), second.retry(id)) }).await;
        assert!(retries.0.is_some() != retries.1.is_some(), "one retry wins: {retries:?}");

        let id = self.waiting_run("held").await;
        let (first, second) = (one.clone(), other.clone());
        let decisions = self.wait(async move { tokio::join!(first.decide(id, true), second.decide(id, false)) }).await;
        assert!(decisions.0.is_some() != decisions.1.is_some(), "one decision wins: {decisions:?}");
        self.until_run(id, |run| run.end.is_some()).await;

        // The second plan is made while the first one is being applied.
        let first = self.waiting_run("held").await;
        self.wait(async move { one.decide(first, true).await }).await.expect("it is approved");
        let second = self.waiting_run("held").await;
        self.until_run(first, |run| run.end.is_some()).await;
        self.wait(async move { other.decide(second, true).await }).await.expect("it is approved");
        self.until_run(second, |run| run.end.is_some()).await;
        self.count("races", 3);
    }

    /// Waits until all work has finished or waits for a user, and checks the records against the stamps.
    pub(super) async fn finish_work(&mut self) {
        let are_runs_over = async |at: Operator| {
            let open = at.workflow_runs(in_states(None, &["running"])).await?;
            open.iter().all(|run| run.new.workflow.as_str() == "tick").then_some(())
        };
        self.insist("all runs end", are_runs_over).await;
        let jobs = async |at: Operator| {
            let query =
                JobQuery { states: vec![JobState::Queued, JobState::Running], limit: 200, ..JobQuery::default() };
            let Answer::Jobs(open) = at.ask(Question::Jobs(query)).await else { return None };
            open.jobs.iter().all(|job| job.is_held || job.new.step.is_some()).then_some(())
        };
        self.insist("all jobs end", jobs).await;
        self.world.run_for(Duration::from_secs(1)).await;
        self.note_slots().await;

        let stamps = self.world.stamps.all();
        let steps: Vec<_> = stamps.iter().filter_map(|stamp| stamp.step.as_ref()).collect();
        let succeeded = async |at: Operator| at.workflow_runs(in_states(Some("wide"), &["succeeded"])).await;
        for run in self.insist("the runs", succeeded).await {
            let ran = steps.iter().filter(|step| step.run == run.new.id.to_string()).count();
            assert!(
                ran == 5 && run.end.is_some_and(|end| end.outcome == Outcome::Succeeded),
                "{ran} steps of {run:#?}"
            );
        }
        self.count("steps", steps.len());
        self.count("jobs", stamps.len() - steps.len());
        self.count("applies", steps.iter().filter(|step| step.applies_plan).count());
        self.count("workflow runs", steps.iter().map(|step| &step.run).collect::<BTreeSet<_>>().len());
        self.count("workflow slots", self.slots.len());
        self.count("seconds", self.world.stamps.now().as_secs());
    }
}

async fn approve_newest(at: &Operator) -> Option<()> {
    let waiting = at.workflow_runs(in_states(Some("infra"), &["waiting"])).await?;
    at.decide(waiting.first()?.new.id, true).await
}
