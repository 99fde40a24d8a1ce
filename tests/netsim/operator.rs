//! An operator's requests to one node, made in the same way as the API makes them.
//!
//! Every method may fail, because its node or the ledger may be unavailable, and then returns `None` or an error.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::{BlobHash, FileName, NodeName, SecretName, WorkflowName, WorkflowRunId};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::time::Wall;
use narun_engine::effect::Response;
use narun_engine::input::{Cause, NewFile, NewSecret, Request, SealedSecret, StartWorkflow, Starter};
use narun_engine::view::View;
use narun_ledger::command::{Command, Reply};
use narun_ledger::question::{Answer, Question};
use narun_ledger::raft::Ledger;
use narun_ledger::workflow_run::approval::{self, ApprovalRequest};
use narun_ledger::workflow_run::{ApprovalDecision, WorkflowRun, WorkflowRunQuery};
use narun_node::handle::NodeHandle;
use narun_spec::{JobSpec, OnNodeLoss, QUEUE_DEFAULT};

use crate::blobs::Shelf;
use crate::clock::SimClock;
use crate::files::sealed_for;
use crate::operations::{Deployment, service_name};
use crate::world::World;

/// Longer than any departure in the simulator may take.
const PATIENCE: Duration = Duration::from_secs(120);

#[derive(Clone)]
pub(crate) struct Operator {
    node: NodeHandle,
    ledger: Ledger,
    pub(crate) shelf: Shelf,
    clock: SimClock,
    name: String,
}

impl Operator {
    /// An operator at a running node of a world with a ledger.
    pub(crate) fn at(world: &World, host: usize) -> Self {
        let running = world.hosts[host].running.as_ref().expect("the node runs");
        let ledger = running.ledger.clone().expect("the world has a ledger");
        Self {
            node: running.handle.clone(),
            ledger,
            shelf: world.hosts[host].shelf.clone(),
            clock: world.hosts[host].clock.clone(),
            name: format!("at n{host}"),
        }
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.node.view()
    }

    /// The time on the node's host.
    pub(crate) fn now(&self) -> Wall {
        self.clock.wall()
    }

    pub(crate) async fn request(&self, request: Request) -> Result<Response, Refusal> {
        let late = |_| Refusal::new(RefusalCode::Unavailable, "no response");
        tokio::time::timeout(PATIENCE, self.node.request(request)).await.map_err(late)?
    }

    pub(crate) async fn ask(&self, question: Question) -> Answer {
        tokio::time::timeout(PATIENCE, self.ledger.ask(question)).await.unwrap_or(Answer::Unknown)
    }

    /// Returns the reply if the ledger has applied the command.
    pub(crate) async fn propose(&self, command: Command) -> Option<Reply> {
        match self.ask(Question::Propose(command)).await {
            Answer::Applied { reply, .. } => Some(reply),
            _ => None,
        }
    }

    pub(crate) async fn add_file(&self, name: &str, size: u64) -> Result<Response, Refusal> {
        let hash = BlobHash::of(name.as_bytes());
        self.shelf.import(hash, size).await;
        self.request(Request::PutFile(Box::new(NewFile {
            name: FileName::new(name).expect("it is a name"),
            hash,
            size,
            is_folder: false,
            is_executable: false,
            has_links: false,
            original: name.to_owned(),
            service: None,
            services: None,
        })))
        .await
    }

    /// Stores a secret that only `nodes` may read, or any node if that is empty.
    pub(crate) async fn set_secret(&self, name: &str, nodes: BTreeSet<NodeName>) -> Result<Response, Refusal> {
        let name = SecretName::new(name).expect("it is a name");
        let new = NewSecret { name, description: None, services: None, nodes: Some(nodes) };
        let Response::ToSeal { version, readers, .. } = self.request(Request::SealFor(Box::new(new.clone()))).await?
        else {
            panic!("a node has not named the readers of a secret");
        };
        let (sealed, readers) =
            (sealed_for(&readers, "value"), readers.into_iter().map(|(reader, _)| reader).collect());
        self.request(Request::PutSecret(Box::new(SealedSecret { new, version, readers, sealed }))).await
    }

    /// Submits a job, and returns whether the ledger has confirmed it.
    pub(crate) async fn submit_job(&self, job: Deployment) -> bool {
        let spec = JobSpec {
            queue: service_name(QUEUE_DEFAULT),
            priority: 0,
            max_retries: 0,
            retry_backoff_seconds: 2,
            timeout_seconds: 0,
            on_node_loss: OnNodeLoss::Fail,
            terminal: None,
            checkout: None,
        };
        self.shelf.import(job.blob, job.size).await;
        let Ok(Response::JobPrepared(job)) = self.request(job.submission(spec)).await else { return false };
        let answer = self.ask(Question::Propose(Command::Submit { jobs: vec![*job] })).await;
        matches!(answer, Answer::Applied { reply: Reply::Submitted(_), .. })
    }

    pub(crate) async fn deploy_workflow(&self, name: &str, text: &str) -> Result<Response, Refusal> {
        let (text, by) = (format!("name: {name}\n{text}"), self.name.clone());
        self.request(Request::PutWorkflow {
            name: name.parse().unwrap(),
            text,
            by,
            images: Vec::new(),
            is_paused: None,
            imported: None,
        })
        .await
    }

    pub(crate) async fn run_workflow(&self, name: &str) -> Option<WorkflowRunId> {
        let (name, by) = (WorkflowName::new(name).unwrap(), Starter::trigger(&self.name));
        let start = StartWorkflow { name, inputs: Ok(BTreeMap::new()), key: None, by, cause: Cause::User };
        started(self.request(Request::StartWorkflow(Box::new(start))).await)
    }

    pub(crate) async fn workflow_runs(&self, query: WorkflowRunQuery) -> Option<Vec<WorkflowRun>> {
        match self.ask(Question::WorkflowRuns(query)).await {
            Answer::WorkflowRuns(page) => Some(page.workflow_runs),
            _ => None,
        }
    }

    pub(crate) async fn workflow_run(&self, id: WorkflowRunId) -> Option<WorkflowRun> {
        self.workflow_runs(WorkflowRunQuery { id: Some(id.to_string()), limit: 1, ..Default::default() }).await?.pop()
    }

    /// Approves or rejects a run. Returns `Some` if the operator is told that this decision was recorded.
    pub(crate) async fn decide(&self, id: WorkflowRunId, is_approved: bool) -> Option<()> {
        let changers = &Default::default();
        let request =
            ApprovalRequest { is_approved, person: &self.name, is_admin: true, changers, step: None, plans: None };
        let step = approval::check(&self.workflow_run(id).await?, request).ok()?;
        let decision =
            ApprovalDecision { workflow_run: id, step, is_approved, by: self.name.clone(), at: Wall(1), person: None };
        self.ask(Question::Propose(Command::Approval(decision.clone()))).await;
        approval::check_recorded(&self.workflow_run(id).await?, &decision).ok()
    }
}

/// A query for the runs in some states, of one workflow or of all.
pub(crate) fn in_states(workflow: Option<&str>, states: &[&str]) -> WorkflowRunQuery {
    let (workflow, states) =
        (workflow.map(|name| name.parse().unwrap()), states.iter().map(ToString::to_string).collect());
    WorkflowRunQuery { workflow, states, limit: 200, ..WorkflowRunQuery::default() }
}

fn started(response: Result<Response, Refusal>) -> Option<WorkflowRunId> {
    match response.ok()? {
        Response::WorkflowStarted(id) => Some(id),
        other => panic!("a start was answered with {other:?}"),
    }
}
