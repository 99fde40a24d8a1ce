//! A fake ledger with one cron job.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use narun_core::ids::{NodeKey, RunId};
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_crdt::document::RevisionId;
use narun_engine::effect::Response;
use narun_engine::input::Request;
use narun_engine::view::{OwnRun, ServiceView, View};
use narun_ledger::command::{Command, CommandError, CronKey, Reply};
use narun_ledger::question::{Account, Answer, FailedCronJob, LedgerStatus, Question, RunRequest};
use narun_ledger::run::{Fence, Gap, GapReason, OnNodeLoss, Run, RunEnd, RunStatus, Trigger};
use narun_ledger::time::{LedgerTime, Slot};

use crate::backends::LedgerBackend;
use crate::testing::{name, revision, view};

/// The keys of the nodes `n1` and `n2`.
pub const N1: NodeKey = NodeKey([b'1'; 32]);
pub const N2: NodeKey = NodeKey([b'2'; 32]);

/// The fake ledger's state and the requests it received. A requested run finishes immediately.
#[derive(Default)]
pub struct Held {
    pub accounts: BTreeMap<CronKey, Account>,
    pub standing: LedgerStatus,
    pub failed: Vec<FailedCronJob>,
    /// The outcome of the next run; `None` if no node claims it.
    pub outcome: Option<RunEnd>,
    /// How many of the next responses are lost.
    pub lost: u32,
    pub asked: Vec<Question>,
}

/// An in-memory ledger. `None` means that no voter is reachable.
pub struct FakeLedger(pub Mutex<Option<Held>>);

impl FakeLedger {
    pub fn holding(held: Held) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Some(held))))
    }

    pub fn asked(&self) -> Vec<Question> {
        self.0.lock().as_mut().map(|held| std::mem::take(&mut held.asked)).unwrap_or_default()
    }
}

impl LedgerBackend for FakeLedger {
    fn ask(&self, question: Question) -> BoxFuture<'_, Answer> {
        let mut held = self.0.lock();
        let answer = match held.as_mut() {
            None => Answer::NotLeader { leader: None },
            Some(held) => held.answer(question),
        };
        async move { answer }.boxed()
    }

    fn standing(&self) -> LedgerStatus {
        LedgerStatus::default()
    }
}

impl Held {
    fn answer(&mut self, question: Question) -> Answer {
        self.asked.push(question.clone());
        match question {
            Question::History { cron_job } => Answer::History(self.accounts.get(&cron_job).cloned()),
            Question::Status => Answer::Status(self.standing.clone()),
            Question::Failed => Answer::Failed(self.failed.clone()),
            Question::Propose(Command::RequestRun { cron_job, request, at }) => {
                let reply = self.take(&cron_job, request, at);
                match self.lost.checked_sub(1) {
                    Some(lost) => {
                        self.lost = lost;
                        Answer::Unknown
                    }
                    None => Answer::Applied { index: 9, reply },
                }
            }
            Question::Propose(_)
            | Question::Renew { .. }
            | Question::Jobs(_)
            | Question::Queues
            | Question::Survey(_)
            | Question::States(_)
            | Question::WorkflowRuns(_)
            | Question::Absent(_)
            | Question::Happened { .. }
            | Question::Await { .. } => Answer::NotAllowed,
        }
    }

    fn take(&mut self, cron_job: &CronKey, request: [u8; 16], at: Wall) -> Reply {
        let Some(account) = self.accounts.get_mut(cron_job) else { return Reply::Refused(CommandError::NoCronJob) };
        let trigger = Trigger::Asked(request);
        match &self.outcome {
            _ if account.runs.iter().any(|run| run.trigger == trigger) => {}
            None => account.asked.push(RunRequest { request, at }),
            Some(end) => account.runs.insert(0, Run { trigger, scheduled: at, end: Some(end.clone()), ..run(60) }),
        }
        Reply::Done
    }
}

pub fn ended(status: RunStatus, code: Option<i32>) -> RunEnd {
    RunEnd { status, at: Wall(70_000), code, signal: None, error: None, started: None }
}

/// A run of the slot at that second, on `n1`, claimed and not started.
pub fn run(second: u64) -> Run {
    Run {
        id: RunId([0xab; 16]),
        trigger: Trigger::Slot(Slot(second)),
        scheduled: Wall(second * 1_000),
        revision: RevisionId { number: 1, hash: [1; 4] },
        node: Some(N1),
        fence: Fence(9),
        attempt: 1,
        attempts_max: 1,
        on_node_loss: OnNodeLoss::Fail,
        claimed: LedgerTime(5),
        started: None,
        is_started: false,
        orphaned: None,
        is_replaced: false,
        end: None,
        last_failure: None,
        reruns: 0,
        workflow_run: None,
    }
}

pub fn cron_job(node: Option<NodeKey>) -> CronKey {
    CronKey { is_workflow: false, name: name("nightly"), node }
}

pub fn account() -> Account {
    Account {
        cursor: Slot(240),
        holder: Some(N1),
        runs: vec![Run { end: Some(ended(RunStatus::Success, Some(0))), ..run(60) }],
        gaps: vec![Gap { first: Slot(120), last: Slot(240), count: 3, reason: GapReason::Missed }],
        last_success: Some(RunId([0xab; 16])),
        as_of: None,
        asked: Vec::new(),
    }
}

/// The API tests' view, with a cron spec added.
pub fn with_cron(fields: &str) -> View {
    let mut view = view();
    let current = revision(1, &format!("{{name: nightly, tag: v1, cronSchedule: '0 2 * * *', {fields}}}"));
    let cron = ServiceView { name: name("nightly"), current: current.clone(), history: vec![current], wanted: vec![] };
    Arc::make_mut(&mut view.services).insert(0, Arc::new(cron));
    view
}

pub fn held() -> Held {
    let standing = LedgerStatus { voters: vec![N1], leader: Some(N1), ..LedgerStatus::default() };
    Held { accounts: BTreeMap::from([(cron_job(None), account())]), standing, ..Held::default() }
}

/// An engine with two runs of its own, one of them known only from the keeper.
pub fn own(_: &Request) -> Result<Response, Refusal> {
    let done = Run { end: Some(ended(RunStatus::Success, Some(0))), ..run(60) };
    let open = Run { is_started: true, started: Some(Wall(120_000)), ..run(120) };
    Ok(Response::OwnRuns(vec![OwnRun { run: done, is_reported: true }, OwnRun { run: open, is_reported: false }]))
}
