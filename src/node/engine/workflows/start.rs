//! Starts workflow runs, for clients, triggers and slots alike. Pure.
//!
//! A start turns each step into a job, a few per turn, and then sends the run to the ledger. The ledger shows the run
//! only once it has all steps, and the engine completes a start even if its client has gone. A run therefore starts
//! whole or not at all.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rand::RngExt;

use narun_core::ids::{RunId, WorkflowName, WorkflowRunId};
use narun_core::image::Image;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::stored_program::{NOT_STORED, named};
use narun_core::time::Mono;
use narun_crdt::access::Grant;
use narun_crdt::workflow_file::{Deployer, WorkflowFile};
use narun_ledger_core::command::{Command, CommandError, Reply};
use narun_ledger_core::question::{Answer, Question};
use narun_ledger_core::rules::Rules;
use narun_ledger_core::run::Run;
use narun_ledger_core::runner::Permit;
use narun_ledger_core::workflow_run::retry::{check_retry, retry_of, reusable_steps};
use narun_ledger_core::workflow_run::{NewWorkflowRun, WorkflowRun, WorkflowRunStep, approval, assembly};
use narun_spec::workflow::flat::{Flat, Library, flat};
use narun_spec::workflow::recipe::Archive;
use narun_spec::workflow::{Step, Work, Workflow};

use crate::ClusterState;
use crate::components::Component;
use crate::effect::Response;
use crate::input::{Cause, StartWorkflow, Starter, Submission};
use crate::ledger_calls::Call;
use crate::mutation::Mutation;
use crate::out::Out;
use crate::runs::submission::prepare_job;

/// Maximum starts in progress for clients: as many as the ledger has open runs.
const STARTS_MAX: usize = 1_000;

/// Maximum steps that become jobs in one turn, so that a large matrix does not delay the node's other work.
const STEPS_PER_TURN: usize = 32;

/// Maximum attempts of a client's command whose outcome is unknown. The ledger applies it only once.
const TRIES_MAX: u32 = 3;

/// The delay before the command of a slot is sent again.
const SEND_AGAIN: Duration = Duration::from_millis(500);

/// How long a run that needs the upgraded ledger waits for it. A node that has just started learns of the upgrade from
/// the leader, which may have to be elected first.
const UPGRADE_WAIT: Duration = Duration::from_secs(10);

/// The starts in progress, numbered in the order of their arrival.
#[derive(Debug, Default)]
pub(crate) struct Starts {
    /// Only the first of these is being prepared, which limits the memory that starts take.
    queued: VecDeque<(Start, Option<Preparation>)>,
    /// The starts that wait for the upgrade of the ledger, and until when.
    held: VecDeque<(Mono, Start)>,
    /// What was known about the rules when those starts were last examined.
    rules: (Option<Rules>, bool),
    sending: BTreeMap<u64, Sending>,
    /// When steps were last prepared, and whether that has used up the budget of that turn.
    prepared_at: Option<Mono>,
    is_exhausted: bool,
    count: u64,
}

#[derive(Debug)]
struct Start {
    /// The inputs are not validated before the preparation.
    new: NewWorkflowRun,
    /// The run that this one retries.
    before: Option<Box<WorkflowRun>>,
    client: Client,
    /// The permissions with which the workflow was deployed; `None` means all rights.
    grant: Option<Grant>,
}

/// Who learns the outcome of a start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Client {
    /// A request for a run.
    Request(u64),
    /// A request for the preparation alone.
    Check(u64),
    /// A trigger, in this period of leadership if it awaits the outcome. No user sees that, so a run that cannot start
    /// is recorded as a failed run.
    Trigger(Option<u64>),
    /// The runner's attempt of a slot. Failures are recorded as for a trigger.
    Slot(RunId),
}

#[derive(Debug)]
struct Preparation {
    /// The remaining steps, each with its scope and whether it takes over the result of the earlier run.
    rest: VecDeque<(Step, u32, bool)>,
    steps: Vec<WorkflowRunStep>,
    /// The stored programs that steps have named so far.
    images: BTreeMap<String, Vec<Image>>,
}

#[derive(Debug)]
struct Sending {
    id: WorkflowRunId,
    client: Client,
    commands: VecDeque<Command>,
    /// How often the first command was sent.
    tries: u32,
    /// When to send the first command, or `None` while its response is outstanding.
    due: Option<Mono>,
}

/// The deployed workflows, as a run of the workflow `top` sees them.
struct Deployed<'a> {
    cluster: &'a ClusterState,
    top: &'a str,
    grant: Option<&'a Grant>,
}

impl Library for Deployed<'_> {
    fn get(&self, name: &str) -> Result<Workflow, String> {
        let known = self.cluster.workflows.values().find(|known| known.name.as_str() == name);
        let known = known.ok_or_else(|| format!("there is no workflow `{name}`"))?;
        Workflow::parse(&known.file.text).map_err(|mistakes| format!("`{name}`: {mistakes}"))
    }

    fn is_foreign(&self, user: &str, used: &str) -> bool {
        let grant = if user == self.top { self.grant } else { self.cluster.grant_of(user) };
        grant.is_some() && grant != self.cluster.grant_of(used)
    }
}

impl Component for Starts {
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        self.prepare_queued(cluster, out);
        self.send_due(cluster, out);
    }

    fn next_deadline(&self, cluster: &ClusterState) -> Option<Mono> {
        let now = cluster.now.mono;
        let next_turn = (!self.queued.is_empty()).then(|| now + Duration::from_millis(1));
        let held = self.held.front().map(|(until, _)| *until);
        self.sending.values().filter_map(|sending| sending.due).chain(next_turn).chain(held).min()
    }
}

impl Starts {
    pub(crate) fn start_workflow(
        &mut self,
        cluster: &ClusterState,
        client: Client,
        start: StartWorkflow,
        out: &mut Out,
    ) {
        let StartWorkflow { name, inputs, key, by, cause } = start;
        let id = WorkflowRunId(out.rng.random());
        let mut new = match cluster.new_run(id, &name, by) {
            Ok(new) => new,
            Err(refusal) => return end_start(client, Err(refusal), out),
        };
        new.request = key.map_or(new.request, |key| assembly::request_id(name.as_str(), &key));
        new.is_unattended = cause != Cause::User;
        match cause {
            Cause::User => {}
            Cause::Webhook(commit) => new.commit = commit,
            Cause::Event(causes) => {
                (new.causes, new.origins) = (causes.workflows, causes.origins);
                new.causers.extend(causes.persons);
            }
            Cause::Slot(slot, overlap) => (new.slot, new.overlap) = (Some(slot), overlap),
        }
        let grant = cluster.grant_of(name.as_str()).cloned();
        match inputs {
            Ok(inputs) => {
                self.queue_start(Start { new: NewWorkflowRun { inputs, ..new }, before: None, client, grant }, out);
            }
            Err(error) => {
                self.cannot_start(cluster, Start { new, before: None, client, grant }, Refusal::invalid(error), out);
            }
        }
    }

    pub(crate) fn retry_workflow(
        &mut self,
        cluster: &ClusterState,
        request: u64,
        before: Box<WorkflowRun>,
        by: Starter,
        out: &mut Out,
    ) {
        if let Err(refusal) = check_retry(&before) {
            return out.answer(request, Err(refusal));
        }
        let new = retry_of(&before.new, WorkflowRunId(out.rng.random()), by.owner, cluster.now.wall);
        let new = NewWorkflowRun { person: by.person, ..new };
        let grant = cluster.grant_of(new.workflow.as_str()).cloned();
        self.queue_start(Start { new, before: Some(before), client: Client::Request(request), grant }, out);
    }

    pub(crate) fn check_workflow(
        &mut self,
        cluster: &ClusterState,
        request: u64,
        text: String,
        deployer: Option<Deployer>,
        out: &mut Out,
    ) {
        let (at, by, name) = (cluster.now.wall, String::new(), WorkflowName::new("check").expect("it is a name"));
        let file = WorkflowFile {
            number: 0,
            text,
            at,
            by,
            is_paused: false,
            scheduled_since: None,
            resumed_at: None,
            deployer: None,
            images: Vec::new(),
            earlier: Vec::new(),
        };
        let grant = deployer.map(|deployer| deployer.grant);
        let new = assembly::new_run(WorkflowRunId([0; 16]), &name, &file, String::new(), at);
        self.queue_start(Start { new, before: None, client: Client::Check(request), grant }, out);
    }

    /// Starts the workflow run of a slot that this node has claimed.
    pub(crate) fn start_slot(
        &mut self,
        cluster: &ClusterState,
        name: &WorkflowName,
        attempt: RunId,
        run: &Run,
        out: &mut Out,
    ) {
        let client = Client::Slot(attempt);
        match cluster.new_run(WorkflowRunId(attempt.0), name, Starter::trigger("schedule")) {
            Ok(new) => {
                let new = NewWorkflowRun { claim: Some((run.id, run.fence)), is_unattended: true, ..new };
                let grant = cluster.grant_of(name.as_str()).cloned();
                self.queued.push_back((Start { new, before: None, client, grant }, None));
            }
            Err(refusal) => end_start(client, Err(refusal), out),
        }
    }

    fn queue_start(&mut self, start: Start, out: &mut Out) {
        if self.queued.len() + self.held.len() + self.sending.len() >= STARTS_MAX {
            let text = format!("this node is already starting {STARTS_MAX} workflow runs");
            return end_start(start.client, Err(Refusal::limit(text).hint("try again")), out);
        }
        self.queued.push_back((start, None));
    }

    fn prepare_queued(&mut self, cluster: &ClusterState, out: &mut Out) {
        if self.prepared_at.replace(cluster.now.mono) == Some(cluster.now.mono) && self.is_exhausted {
            return;
        }
        self.release_starts(cluster, out);
        let mut budget = STEPS_PER_TURN;
        while budget > 0
            && let Some((mut start, preparation)) = self.queued.pop_front()
        {
            let preparation = preparation.map_or_else(|| cluster.begin_preparation(&mut start), Ok);
            budget -= 1;
            if preparation.as_ref().is_ok_and(|preparation| cluster.is_held(&start, preparation)) {
                self.held.push_back((cluster.now.mono + UPGRADE_WAIT, start));
                continue;
            }
            match preparation.and_then(|preparation| prepare_steps(cluster, &start, preparation, &mut budget, out)) {
                Ok(preparation) if !preparation.rest.is_empty() => {
                    self.queued.push_front((start, Some(preparation)));
                }
                Ok(_) if let Client::Check(request) = start.client => {
                    out.answer(request, Ok(Response::WorkflowChecked));
                }
                Ok(preparation) => self.send_run(cluster, start, preparation.steps),
                Err(refusal) => self.cannot_start(cluster, start, refusal, out),
            }
        }
        self.is_exhausted = budget == 0;
    }

    fn send_due(&mut self, cluster: &ClusterState, out: &mut Out) {
        let now = cluster.now.mono;
        let due = self.sending.iter_mut().filter_map(|(number, sending)| {
            sending.due.take_if(|due| *due <= now)?;
            sending.tries += 1;
            Some((*number, sending.commands.front()?.clone()))
        });
        for (number, command) in due.collect::<Vec<_>>() {
            out.call(Call::Start(number), Question::Propose(command));
        }
    }

    /// Continues the held starts if the ledger's rules have changed, and refuses those that have waited too long.
    fn release_starts(&mut self, cluster: &ClusterState, out: &mut Out) {
        // A start that still has to wait is held again, so this must not repeat in every turn.
        let rules = (cluster.runs.runner().rules(), cluster.awaits_upgrade());
        if std::mem::replace(&mut self.rules, rules) != rules {
            while let Some((_, start)) = self.held.pop_back() {
                self.queued.push_front((start, None));
            }
        }
        let now = cluster.now.mono;
        while let Some((_, start)) = self.held.pop_front_if(|(until, _)| *until <= now) {
            let text = match cluster.awaits_upgrade() {
                true => "the run was not started: the ledger does not respond",
                false => "`concurrency`, `fail-fast` and approval rules need a ledger that all members have upgraded",
            };
            let refusal = Refusal::unavailable(text).hint("`narun status` shows the ledger's state");
            self.cannot_start(cluster, start, refusal, out);
        }
    }

    fn cannot_start(&mut self, cluster: &ClusterState, mut start: Start, refusal: Refusal, out: &mut Out) {
        match start.client {
            Client::Request(_) | Client::Check(_) => end_start(start.client, Err(refusal), out),
            Client::Trigger(_) | Client::Slot(_) => {
                // The record of a failure must not cancel other runs.
                start.new.group = None;
                let step = assembly::failed_start(refusal.message, cluster.now.wall);
                self.send_run(cluster, start, vec![step]);
            }
        }
    }

    fn send_run(
        &mut self,
        cluster: &ClusterState,
        Start { mut new, client, .. }: Start,
        mut steps: Vec<WorkflowRunStep>,
    ) {
        let is_upgraded = cluster.runs.runner().is_upgraded();
        if !is_upgraded {
            new.downgrade();
            steps.iter_mut().for_each(|step| step.title = None);
        }
        if cluster.values().follows_0_12() {
            approval::exempt_always(&mut steps, &new.scopes);
        }
        approval::guard(&mut steps, &new.scopes, is_upgraded);
        assembly::link_jobs(&new, &mut steps, is_upgraded);
        let (id, commands) = (new.id, assembly::commands(new, steps, is_upgraded).into());
        self.count += 1;
        self.sending.insert(self.count, Sending { id, client, commands, tries: 0, due: Some(cluster.now.mono) });
    }

    pub(crate) fn start_answered(&mut self, cluster: &ClusterState, number: u64, answer: Answer, out: &mut Out) {
        let Some(mut sending) = self.sending.remove(&number) else { return };
        let now = cluster.now.mono;
        let outcome = match answer {
            // The request was made before, or an earlier slot is still running.
            Answer::Applied { reply: Reply::Submitted(ids), .. } if ids != [RunId(sending.id.0)] => {
                Some(Ok(ids.first().map_or(sending.id, |id| WorkflowRunId(id.0))))
            }
            Answer::Applied { reply: Reply::Skipped(open), .. } => Some(Ok(WorkflowRunId(open.0))),
            // A trigger retries what is unavailable or at a limit, but must not wait for one workflow's group.
            Answer::Applied { reply: Reply::Refused(error), .. } if matches!(sending.client, Client::Trigger(_)) => {
                let is_transient = matches!(error, CommandError::Full | CommandError::NoJob);
                let code = if is_transient { RefusalCode::Unavailable } else { RefusalCode::Conflict };
                Some(Err(Refusal { code, ..refused(&error) }))
            }
            Answer::Applied { reply: Reply::Refused(error), .. } => Some(Err(refused(&error))),
            Answer::Applied { .. } => {
                sending.commands.pop_front();
                (sending.tries, sending.due) = (0, Some(now));
                sending.commands.is_empty().then_some(Ok(sending.id))
            }
            _ if let Client::Slot(attempt) = sending.client => {
                sending.due = Some(now + SEND_AGAIN);
                let is_over = cluster.runs.runner().permit(now, &attempt) == Permit::Gone;
                is_over.then(|| Err(refused(&CommandError::PassedOver)))
            }
            Answer::Unknown if sending.tries < TRIES_MAX => {
                sending.due = Some(now);
                None
            }
            answer => {
                let is_in_doubt = sending.commands.len() == 1 && (answer == Answer::Unknown || sending.tries > 1);
                Some(Err(unavailable(is_in_doubt.then_some(sending.id))))
            }
        };
        match outcome {
            Some(outcome) => end_start(sending.client, outcome, out),
            None => drop(self.sending.insert(number, sending)),
        }
    }
}

/// Prepares at least one step, and more until `budget` is used up.
fn prepare_steps(
    cluster: &ClusterState,
    start: &Start,
    mut so_far: Preparation,
    budget: &mut usize,
    out: &mut Out,
) -> Result<Preparation, Refusal> {
    let is_upgraded = cluster.runs.runner().is_upgraded();
    while let Some((step, scope, is_reused)) = so_far.rest.pop_front() {
        let reused = start.before.as_ref().and_then(|before| before.steps.get(so_far.steps.len()));
        let mut prepared = assembly::new_step(&step, scope, reused.filter(|_| is_reused), None);
        let in_step =
            |refusal: Refusal| Refusal { message: format!("step `{}`: {}", step.name, refusal.message), ..refusal };
        match &step.work {
            Work::Job { spec, recipe } if !is_reused => {
                let images = match &spec.container.image {
                    // The deploy that follows a check pulls the image.
                    Some(_) if matches!(start.client, Client::Check(_)) => Vec::new(),
                    Some(reference) => cluster.images_of_step(spec, reference).map_err(in_step)?,
                    None => cluster.images_named(&recipe.image, &mut so_far.images).map_err(in_step)?,
                };
                let submission = Submission { spec: (**spec).clone(), images, files: Vec::new() };
                let job = prepare_job(cluster, submission, true, out).map_err(in_step)?;
                prepared = assembly::new_step(&step, scope, None, Some(job));
                let is_included_apply = is_upgraded && scope > 0 && step.applies.is_some();
                prepared.defined_in = WorkflowName::new(&recipe.workflow).ok().filter(|_| is_included_apply);
            }
            Work::Job { .. } | Work::Approval(_) => {}
            Work::Uses { workflow, .. } => {
                return Err(Refusal::invalid(format!("the steps of `{workflow}` were not expanded")));
            }
        }
        so_far.steps.push(prepared);
        if is_upgraded {
            assembly::share_body(&mut so_far.steps);
        }
        let Some(rest) = budget.checked_sub(1) else { break };
        *budget = rest;
    }
    Ok(so_far)
}

fn end_start(client: Client, outcome: Result<WorkflowRunId, Refusal>, out: &mut Out) {
    match client {
        Client::Request(id) | Client::Check(id) => out.answer(id, outcome.map(Response::WorkflowStarted)),
        Client::Trigger(Some(period)) => out.mutate(Mutation::TriggeredRunStarted(period, outcome.map(drop))),
        // The next check of the slots repeats the start.
        Client::Trigger(None) => {}
        Client::Slot(attempt) => {
            out.mutate(Mutation::SlotStarted(attempt, outcome.map(drop)));
        }
    }
}

impl ClusterState {
    /// Parses the workflow, validates the inputs and includes the workflows that it uses.
    fn begin_preparation(&self, start: &mut Start) -> Result<Preparation, Refusal> {
        let workflow = Workflow::parse(&start.new.text).map_err(|mistakes| {
            Refusal::invalid(format!("this version of narun cannot run the workflow:\n{mistakes}"))
                .hint("deploy it again")
        })?;
        if start.before.is_none() && !matches!(start.client, Client::Check(_)) {
            start.new.inputs = workflow.inputs_of(&std::mem::take(&mut start.new.inputs)).map_err(Refusal::invalid)?;
        }
        if let Some(concurrency) = &workflow.concurrency {
            start.new.group =
                Some(concurrency.group_of(start.new.id.to_string(), &start.new.inputs).map_err(Refusal::invalid)?);
        }
        let known = Deployed { cluster: self, top: workflow.name.as_str(), grant: start.grant.as_ref() };
        let Flat { mut steps, scopes } = flat(&workflow, &known).map_err(Refusal::invalid)?;
        if !matches!(start.client, Client::Check(_)) {
            steps.iter_mut().try_for_each(|(step, _)| self.empower(step, &workflow.name, &start.new.text))?;
        }
        if self.values().follows_0_12() {
            steps.iter_mut().for_each(|(step, _)| omit_hidden_artifacts(step));
        }
        start.new.scopes = scopes;
        let is_stored = |archive: Archive| self.reports.holders(&archive.hash).any(|node| self.is_up(node));
        let reused = start.before.as_ref().map(|before| reusable_steps(&steps, before, &is_stored)).unwrap_or_default();
        let reused = reused.into_iter().chain(std::iter::repeat(false));
        let rest = steps.into_iter().zip(reused).map(|((step, scope), is_reused)| (step, scope, is_reused)).collect();
        Ok(Preparation { rest, steps: Vec::new(), images: BTreeMap::new() })
    }

    /// The permissions with which a workflow was deployed; `None` means all rights.
    fn grant_of(&self, workflow: &str) -> Option<&Grant> {
        Some(&self.workflows.get(&WorkflowName::new(workflow).ok()?)?.file.deployer.as_ref()?.grant)
    }

    fn new_run(&self, id: WorkflowRunId, name: &WorkflowName, by: Starter) -> Result<NewWorkflowRun, Refusal> {
        let missing = || Refusal::not_found(format!("no workflow `{name}`"));
        let file = &self.workflows.get(name).ok_or_else(missing)?.file;
        let causers = self.includers(name);
        Ok(NewWorkflowRun { person: by.person, causers, ..assembly::new_run(id, name, file, by.owner, self.now.wall) })
    }

    /// Whether a run waits for the upgrade of the ledger: because the upgrade is imminent, or because the run has a
    /// group, `fail-fast` or approvers.
    fn is_held(&self, start: &Start, preparation: &Preparation) -> bool {
        let has_rule = |work: &Work| matches!(work, Work::Approval(approval) if approval.rule.is_some());
        let mut steps = preparation.rest.iter().map(|(step, ..)| step);
        !self.runs.runner().is_upgraded()
            && !matches!(start.client, Client::Check(_))
            && (self.awaits_upgrade()
                || start.new.group.is_some()
                || steps.any(|step| step.link.is_fail_fast || has_rule(&step.work)))
    }

    /// The images of a step's stored program, for all platforms; empty if the step has none.
    fn images_named(&self, name: &str, known: &mut BTreeMap<String, Vec<Image>>) -> Result<Vec<Image>, Refusal> {
        if !name.is_empty() && !known.contains_key(name) {
            let images = named(&self.stored_programs(), name).map_err(|refusal| refusal.hint(NOT_STORED))?;
            known.insert(name.to_owned(), images);
        }
        Ok(known.get(name).cloned().unwrap_or_default())
    }
}

fn omit_hidden_artifacts(step: &mut Step) {
    if let Work::Job { spec, recipe } = &mut step.work
        && !recipe.artifacts.is_empty()
    {
        recipe.omits_hidden = true;
        spec.args = recipe.to_args();
    }
}

fn refused(error: &CommandError) -> Refusal {
    let refusal = |code, why: &dyn std::fmt::Display| Refusal::new(code, format!("cannot start the workflow: {why}"));
    match error {
        CommandError::Full => {
            refusal(RefusalCode::Limit, &"the ledger has reached its limit of unfinished workflow runs").hint(
                "`narun workflow runs --state running,waiting,queued` lists them; cancel those that are not needed",
            )
        }
        CommandError::GroupFull => refusal(RefusalCode::Limit, error)
            .hint("`narun workflow runs --state queued` lists them; cancel those that are not needed"),
        CommandError::Retried(id) => {
            refusal(RefusalCode::Conflict, error).hint(format!("see `narun workflow info {id}`"))
        }
        CommandError::NoJob => {
            refusal(RefusalCode::Conflict, &"another node has received the same request").hint("repeat the request")
        }
        error => refusal(RefusalCode::Conflict, error),
    }
}

/// The refusal if the ledger does not respond. `in_doubt` is the run if the ledger may have accepted it.
fn unavailable(in_doubt: Option<WorkflowRunId>) -> Refusal {
    let text = match in_doubt {
        Some(id) => format!("the ledger has not confirmed the run `{id}`, which may have started"),
        None => "cannot start the workflow: a majority of the ledger's voters does not respond".to_owned(),
    };
    Refusal::unavailable(text).hint("`narun status` shows the voters and which of them are down")
}
