//! Users submit jobs, and cancel some.

use std::time::Duration;

use rand::RngExt;
use tokio::time::sleep;

use narun_ledger::command::{Command, Reply};
use narun_ledger::question::{Answer, Question};
use narun_ledger::raft::Ledger;
use narun_ledger::workflow_run::WorkflowRunStep;

use super::{Event, SimCluster};
use crate::history::Moment;
use crate::jobs::{Submitted, draw};
use crate::workflow_runs::{self, Begun};

/// The interval between two submissions, in milliseconds.
const EVERY: std::ops::Range<Moment> = 20..600;

/// The interval between two workflow runs, in milliseconds.
const WORKFLOW_RUN_EVERY: std::ops::Range<Moment> = 200..2_500;

/// How many times a user tries if no response arrives.
const TRIES: usize = 30;

impl SimCluster {
    pub(super) async fn submit(&mut self) {
        let after = self.random.random_range(EVERY);
        self.note(after, Event::Submit);
        let first = draw(&mut self.random, super::super::EPOCH);
        // Some scripts are started twice, and submit the same request to different hosts.
        let is_double = self.random.random_range(0..10) == 0;
        let second = is_double.then(|| {
            let again = draw(&mut self.random, super::super::EPOCH);
            narun_ledger::job::NewJob { id: again.id, ..first.clone() }
        });
        for new in [Some(first), second].into_iter().flatten() {
            let job = self.lock().jobs.len();
            self.lock().jobs.push(Submitted { new: new.clone(), id: None, cancelled: None });
            let history = self.history.clone();
            self.ask_until(Command::Submit { jobs: vec![new] }, move |reply, _| {
                if let Reply::Submitted(ids) = reply {
                    history.lock().jobs[job].id = ids.first().copied();
                }
            });
            if self.random.random_range(0..8) == 0 {
                let after = self.random.random_range(5..4_000);
                self.note(after, Event::Cancel { job });
            }
        }
    }

    pub(super) fn cancel(&mut self, job: usize) {
        let Some(id) = self.lock().jobs[job].id else { return };
        let history = self.history.clone();
        self.ask_until(Command::Cancel { job: id }, move |reply, at| {
            if matches!(reply, Reply::Done) {
                history.lock().jobs[job].cancelled = Some(at);
            }
        });
    }

    /// Starts a workflow run as a node does for a user: first the run, then its steps in two parts.
    pub(super) fn start_workflow_run(&mut self) {
        let after = self.random.random_range(WORKFLOW_RUN_EVERY);
        self.note(after, Event::Begin);
        let (new, steps) = workflow_runs::draw(&mut self.random, super::super::EPOCH);
        if self.random.random_range(0..6) == 0 {
            let after = self.random.random_range(5..6_000);
            let workflow_run = self.lock().workflow_runs.len();
            self.note(after, Event::CancelWorkflowRun { workflow_run });
        }
        let workflow_run = new.id;
        let place = self.lock().workflow_runs.len();
        self.lock().workflow_runs.push(Begun {
            id: workflow_run,
            steps: steps.clone(),
            is_whole: false,
            cancelled: None,
        });
        let (first, rest) = steps.split_at(steps.len() / 2);
        let add = |from: usize, steps: &[WorkflowRunStep], is_last| {
            let from = u32::try_from(from).expect("a small number");
            Command::AddSteps { workflow_run, from, steps: steps.to_vec(), is_last }
        };
        let commands = [Command::StartWorkflowRun(Box::new(new)), add(0, first, false), add(first.len(), rest, true)];
        let mut ledgers: Vec<Ledger> = self.fabric.ledgers();
        if ledgers.is_empty() {
            return;
        }
        let first = self.random.random_range(0..ledgers.len());
        ledgers.rotate_left(first);
        let history = self.history.clone();
        tokio::spawn(async move {
            for command in commands {
                // A command with an unknown outcome is sent again.
                let reply = given(&ledgers, command).await;
                if !matches!(reply, Some(Reply::Done | Reply::Submitted(_))) {
                    return;
                }
            }
            history.lock().workflow_runs[place].is_whole = true;
        });
    }

    pub(super) fn cancel_workflow_run(&mut self, workflow_run: usize) {
        let id = self.lock().workflow_runs[workflow_run].id;
        let history = self.history.clone();
        self.ask_until(Command::CancelWorkflowRun { workflow_run: id }, move |reply, at| {
            if matches!(reply, Reply::Done) {
                history.lock().workflow_runs[workflow_run].cancelled = Some(at);
            }
        });
    }

    /// Sends a command to one host after another until its result is known, as users and their scripts do.
    pub(super) fn ask_until(&mut self, command: Command, done: impl FnOnce(&Reply, Moment) + Send + 'static) {
        let mut ledgers: Vec<Ledger> = self.fabric.ledgers();
        if ledgers.is_empty() {
            return;
        }
        let first = self.random.random_range(0..ledgers.len());
        ledgers.rotate_left(first);
        let began = self.fabric.began;
        tokio::spawn(async move {
            if let Some(reply) = given(&ledgers, command).await {
                done(&reply, u64::try_from(began.elapsed().as_millis()).expect("a trial ends"));
            }
        });
    }
}

async fn given(ledgers: &[Ledger], command: Command) -> Option<Reply> {
    for ledger in ledgers.iter().cycle().take(TRIES) {
        if let Answer::Applied { reply, .. } = ledger.ask(Question::Propose(command.clone())).await {
            return Some(reply);
        }
        sleep(Duration::from_millis(200)).await;
    }
    None
}
