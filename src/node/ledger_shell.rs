//! Connects the engine to the ledger: sends its requests and returns the responses as inputs. Shell.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use narun_core::ids::NodeKey;
use narun_engine::input::{Input, LedgerEvent};
use narun_ledger::job::Watched;
use narun_ledger::leader::Wants;
use narun_ledger::question::{Answer, LedgerStatus, Question};
use narun_ledger::raft::rollback::DiskState;
use narun_ledger::raft::{AWAITED_WITHIN, Ledger};
use narun_ledger::voters::Candidate;

use crate::shells::Agreement;

/// How often a node outside the Raft group queries its membership, to show it to users and to know whether it can
/// leave.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Forwards the engine's requests to the ledger. The engine has one request in flight per cron job, which bounds their
/// number.
pub struct Questions {
    ledger: Ledger,
    inputs: mpsc::Sender<Input>,
}

impl Questions {
    /// Responses are sent to `inputs`.
    pub fn new(ledger: Ledger, inputs: mpsc::Sender<Input>) -> Self {
        Self { ledger, inputs }
    }
}

impl Agreement for Questions {
    fn ask(&mut self, id: u64, question: Question) {
        let (ledger, inputs) = (self.ledger.clone(), self.inputs.clone());
        // The task is bounded by the request timeout.
        tokio::spawn(async move {
            let answer = ledger.ask(question).await;
            // Fails only when the node is stopping.
            let _ = inputs.send(Input::Ledger(LedgerEvent::Answered { id, answer })).await;
        });
    }

    fn wants(&mut self, wants: Arc<Wants>) {
        self.ledger.wants(wants);
    }

    fn members(&mut self, members: Arc<[Candidate]>) {
        self.ledger.members(members);
    }

    fn rolled_back(&mut self) {
        self.ledger.doubt();
    }
}

/// Reports ledger changes to the engine until the node stops.
pub async fn watch(me: NodeKey, ledger: Ledger, inputs: mpsc::Sender<Input>) {
    tokio::join!(watch_group(me, ledger.clone(), inputs.clone()), watch_tasks(ledger, inputs));
}

/// Notifies the engine when a job is assigned to this node or one of its jobs changes.
async fn watch_tasks(ledger: Ledger, inputs: mpsc::Sender<Input>) {
    let mut since = 0;
    loop {
        let question = Question::Await { watched: Watched::Own, since };
        match ledger.ask_within(question, AWAITED_WITHIN).await {
            Answer::Changed(at) if at > since => {
                since = at;
                if inputs.send(Input::Ledger(LedgerEvent::Update)).await.is_err() {
                    return;
                }
            }
            // A recovered ledger has a different log index.
            Answer::Changed(at) => since = at,
            // Session renewals carry the same information, slightly later.
            _ => tokio::select! {
                biased;
                () = inputs.closed() => return,
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            },
        }
    }
}

/// Notifies the engine when the voters or the leader change.
async fn watch_group(me: NodeKey, ledger: Ledger, inputs: mpsc::Sender<Input>) {
    let (mut own, mut trust) = (ledger.status(), ledger.disk_state());
    let (mut told, mut reported_rollback) = (LedgerStatus::default(), false);
    loop {
        let is_rolled_back = matches!(*trust.borrow_and_update(), DiskState::RolledBack(_));
        if is_rolled_back != reported_rollback {
            reported_rollback = is_rolled_back;
            if inputs.send(Input::Ledger(LedgerEvent::RolledBack(is_rolled_back))).await.is_err() {
                return;
            }
        }
        let mut standing = own.borrow_and_update().clone();
        // A removed voter is not notified, and may still believe that it is a voter.
        if (!standing.voters.contains(&me) || standing.leader.is_none())
            && let Answer::Status(theirs) = ledger.ask(Question::Status).await
        {
            standing = theirs;
        }
        // A change of the applied index alone is not reported.
        standing.applied = 0;
        if standing != told && !standing.voters.is_empty() {
            told = standing.clone();
            if inputs.send(Input::Ledger(LedgerEvent::Status(standing))).await.is_err() {
                return;
            }
        }
        tokio::select! {
            biased;
            changed = own.changed() => if changed.is_err() { return },
            changed = trust.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}
