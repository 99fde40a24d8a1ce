//! Operations on jobs and workflows.

use narun_crdt::revision::OneOff;
use narun_engine::input::NewOneOff;
use narun_spec::OneOffOptions;
use std::collections::BTreeMap;

use narun_core::ids::WorkflowName;
use narun_engine::effect::Response;
use narun_engine::input::{Cause, Request, StartWorkflow, Starter, Submission};
use narun_ledger::command::Command;
use narun_ledger::job::QueueUpdate;
use narun_ledger::workflow_run::WorkflowRun;
use narun_spec::workflow::graph::Outcome;
use narun_spec::{QUEUE_DEFAULT, ServiceSpec};

use super::services::{release_of, upload};
use crate::invariants::Check;
use crate::operations::service_name;
use crate::operator::in_states;
use crate::search::files::Template;
use crate::search::script::Area;
use crate::search::user::User;

pub(in crate::search) const TIMER: &str = "shop-timer";
pub(in crate::search) const WIDE: &str = "shop-wide";

/// The workflows by name. `FIELDS` stands for what every step of a world has.
const WORKFLOWS: [(&str, &str); 4] = [
    (TIMER, "on: {cron: {schedule: '*/10 * * * * *', catchUp: all}}\nsteps: [{run: ends 0 200, FIELDS}]"),
    ("shop-flaky", "steps: [{name: first, run: ends 0 100, FIELDS}, {name: second, run: ends 1 1000, FIELDS}]"),
    (
        "shop-infra",
        "steps:
  - {name: plan, run: ends 0 300, plan: {file: p, text: t}, FIELDS}
  - {name: sure, approve: Apply it?}
  - {name: apply, apply: plan, run: ends 0 3000, FIELDS}",
    ),
    (
        WIDE,
        "steps:
  - {name: build, run: ends 0 900, workspace: w, FIELDS}
  - {name: test, run: ends 0 1500, matrix: {part: [a, b, c]}, FIELDS}
  - {name: ship, run: ends 0 300, workspace: w, FIELDS}",
    ),
];

fn any_workflow(user: &mut User) -> WorkflowName {
    WorkflowName::new(user.pick(&WORKFLOWS).0).unwrap()
}

pub(super) async fn deploy_workflow(mut user: User) -> Option<()> {
    let (name, steps) = user.careful.map_or_else(|| user.pick(&WORKFLOWS), |number| WORKFLOWS[number]);
    let secret = if user.setup.has(Area::Secrets) { ", env: [{name: KEY, valueFromSecret: shop.key}]" } else { "" };
    let text = format!("name: {name}\n{}", steps.replace("FIELDS", &format!("user: shop{secret}")));
    let (name, by, images) = (WorkflowName::new(name).unwrap(), user.team.to_owned(), Vec::new());
    user.send(Request::PutWorkflow { name, text: text.clone(), by, images, is_paused: None, imported: None }).await?;
    user.ask(Request::CheckWorkflow { text }).await
}

pub(super) async fn pause_workflow(mut user: User) -> Option<()> {
    let (name, is_paused) = (any_workflow(&mut user), user.dares(0.5));
    user.ask(Request::PauseWorkflow { name, is_paused }).await
}

pub(super) async fn delete_workflow(mut user: User) -> Option<()> {
    let name = any_workflow(&mut user);
    user.ask(Request::DeleteWorkflow { name }).await
}

pub(super) async fn start(mut user: User) -> Option<()> {
    let name = WorkflowName::new(user.pick(&["shop-flaky", "shop-infra", "shop-infra", WIDE])).unwrap();
    let start = StartWorkflow { name, inputs: Ok(BTreeMap::new()), key: None, by: starter(&user), cause: Cause::User };
    let Response::WorkflowStarted(id) = user.send(Request::StartWorkflow(Box::new(start))).await? else { return None };
    user.say(&format!("started {id}"));
    user.with_history(|history| history.started.insert(id));
    Some(())
}

fn starter(user: &User) -> Starter {
    Starter::trigger(&user.label)
}

/// One of the newest runs in a state.
async fn any_run(user: &mut User, state: &str) -> Option<WorkflowRun> {
    let runs = user.node().workflow_runs(in_states(None, &[state])).await.filter(|runs| !runs.is_empty())?;
    let id = user.pick(&runs[..runs.len().min(2)]).new.id;
    user.node().workflow_run(id).await
}

/// Approves or rejects a run. Two users who decide at once are at different nodes, and disagree half of the time.
pub(super) async fn decide(mut user: User) -> Option<()> {
    // A user who approves a restored run accepts that its step has run before.
    let id = any_run(&mut user, "waiting").await.filter(|run| !run.is_restored)?.new.id;
    let is_approved = user.dares(0.7) || user.host.is_multiple_of(2);
    user.node().decide(id, is_approved).await?;
    user.say(&format!("{id} approved: {is_approved}"));
    let other = user.with_history(|history| history.decided.insert(id, is_approved));
    let is_alone = other.is_none_or(|other| other == is_approved) || user.setup.has(Area::Restores);
    user.trace.check(Check::OneRequestWins, is_alone, || format!("{id} was approved and rejected"));
    Some(())
}

pub(super) async fn retry(mut user: User) -> Option<()> {
    let before = Box::new(any_run(&mut user, "failed").await?);
    let id = before.new.id;
    let response = user.send(Request::RetryWorkflow { before, by: starter(&user) }).await?;
    let Response::WorkflowStarted(retry) = response else { return None };
    user.say(&format!("retried {id} as {retry}"));
    let earlier = user.with_history(|history| history.retried.insert(id, retry));
    let Some(earlier) = earlier.filter(|_| !user.setup.has(Area::Restores)) else { return Some(()) };
    if let Some(earlier) = user.node().workflow_run(earlier).await {
        let has_failed = earlier.end.is_some_and(|end| end.outcome != Outcome::Succeeded);
        user.trace.check(Check::OneRequestWins, has_failed, || format!("{id} was retried twice"));
    }
    Some(())
}

pub(super) async fn cancel(mut user: User) -> Option<()> {
    let workflow_run = any_run(&mut user, "running").await?.new.id;
    user.say(&format!("cancel {workflow_run}"));
    user.node().propose(Command::CancelWorkflowRun { workflow_run }).await.map(drop)
}

pub(super) async fn submit_job(mut user: User) -> Option<()> {
    let (number, mut file) = (user.with_history(|history| history.next()), user.author().template(Template::Job));
    if user.dares(0.3) {
        user.author().edit(&mut file);
    }
    file.program = user.author().program(&file);
    user.author().release(&mut file, format!("m{number}"));
    let name = service_name(&format!("{}-job{number}", user.team));
    let (release, images) = release_of(&user, &name, &file);
    user.say(&format!("{name}, {:?}: {:?}", file.program, file.edits));
    upload(&user, &images).await;
    let submission = Submission { spec: ServiceSpec::clone(&release.spec), images, files: Vec::new() };
    user.with_history(|history| history.releases.insert((name, file.mark.clone()), release));
    let Response::JobPrepared(job) = user.send(Request::PrepareJob(Box::new(submission))).await? else { return None };
    if !file.edits.is_empty() {
        user.disturb(&job.id.to_string());
    }
    user.node().propose(Command::Submit { jobs: vec![(*job).clone()] }).await?;
    user.token = None;
    user.ask(Request::WhyWaits(job.body)).await
}

pub(super) async fn run_one_off(mut user: User) -> Option<()> {
    let command = ["ends", "0", user.pick(&["500", "15000", "60000"])].map(str::to_owned).to_vec();
    let (service, what) = (user.any_service()?, OneOff { command, takes_input: false });
    let options = OneOffOptions { timeout_seconds: 20, ..OneOffOptions::default() };
    let request = Request::PrepareOneOff(Box::new(NewOneOff { service, what, options, node: None }));
    let Response::JobPrepared(job) = user.send(request).await? else { return None };
    user.disturb(&job.id.to_string());
    user.node().propose(Command::Submit { jobs: vec![*job] }).await.map(drop)
}

pub(in crate::search) async fn pause_queue(mut user: User) -> Option<()> {
    // To resume a queue is to ask for the jobs that a restore has held, although they may have run.
    if user.setup.has(Area::Restores) {
        return None;
    }
    let update = QueueUpdate { is_paused: Some(user.dares(0.5)), ..QueueUpdate::default() };
    user.say(&format!("{update:?}"));
    user.node().propose(Command::UpdateQueue { queue: service_name(QUEUE_DEFAULT), update }).await.map(drop)
}
