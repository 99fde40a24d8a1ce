//! A node with its own ledger, for tests: the real state machine and leader, without Raft.

use std::time::Duration;

use narun_blobs_core::event::BlobEvent;
use narun_core::ids::{RunId, ServiceName};
use narun_core::plan::{Ended, LaunchPlan, ProcessEvent};
use narun_core::ports::GivenPort;
use narun_core::refusal::Refusal;
use narun_core::time::Mono;
use narun_ledger_core::command::{Command, CronKey, Stamped};
use narun_ledger_core::leader::{Leader, Wants};
use narun_ledger_core::machine::Machine;
use narun_ledger_core::question::{Account, Answer, LedgerStatus, NodeUpdate, Question};
use narun_ledger_core::voters::Candidate;

use crate::effect::{Effect, Response};
use crate::input::{Input, LedgerEvent};
use crate::tests::Node;

/// The length of one time step.
pub(crate) const STEP: Duration = Duration::from_millis(50);

/// A node and its ledger.
pub(crate) struct SoloCluster {
    pub(crate) node: Node,
    pub(crate) machine: Machine,
    leader: Leader,
    index: u64,
    pub(crate) wants: Wants,
    pub(crate) members: Vec<Candidate>,
    /// The status that the ledger reports.
    pub(crate) standing: LedgerStatus,
    /// Whether the ledger is unreachable.
    pub(crate) is_dark: bool,
    /// Whether executables can be created.
    pub(crate) has_binary: bool,
    pub(crate) launched: Vec<LaunchPlan>,
    pub(crate) signals: Vec<(RunId, i32)>,
    pub(crate) killed: Vec<RunId>,
    pub(crate) forgotten: Vec<RunId>,
    pub(crate) extended: Vec<(RunId, Mono)>,
}

pub(crate) fn name(text: &str) -> ServiceName {
    ServiceName::new(text).unwrap()
}

impl SoloCluster {
    pub(crate) fn new(node: Node) -> Self {
        let machine = Machine::default();
        let leader = Leader::begin(node.now.mono, &machine);
        let me = node.engine.cluster.me;
        Self {
            standing: LedgerStatus { voters: vec![me], leader: Some(me), ..LedgerStatus::default() },
            node,
            machine,
            leader,
            index: 0,
            wants: Wants::default(),
            members: Vec::new(),
            is_dark: false,
            has_binary: true,
            launched: Vec::new(),
            signals: Vec::new(),
            killed: Vec::new(),
            forgotten: Vec::new(),
            extended: Vec::new(),
        }
    }

    /// A single node with a binary and this spec deployed.
    pub(crate) fn with(yaml: &str) -> Self {
        let mut solo = Self::new(Node::founder());
        solo.node.deploy(yaml).unwrap();
        solo
    }

    pub(crate) fn wait(&mut self, span: Duration) {
        let until = self.node.now.mono + span;
        while self.node.now.mono < until {
            self.node.wait(STEP);
            self.settle();
        }
    }

    /// Responds to all ledger requests and records all effects.
    pub(crate) fn settle(&mut self) {
        let now = self.node.now;
        if self.is_dark {
            self.leader.beat(now.mono);
        } else {
            for command in self.leader.due(now, &self.machine, &self.wants, &[self.node.engine.cluster.me].into()) {
                self.apply(command);
            }
        }
        loop {
            let asked = self.node.take(|effect| match effect {
                Effect::AskLedger { id, question } => Some((*id, question.clone())),
                _ => None,
            });
            self.note();
            if asked.is_empty() {
                return;
            }
            for (id, question) in asked {
                let answer = self.answer(question);
                self.node.input(Input::Ledger(LedgerEvent::Answered { id, answer }));
            }
        }
    }

    fn note(&mut self) {
        let wants = self.node.take(|effect| match effect {
            Effect::Wants(wants) => Some(Wants::clone(wants)),
            _ => None,
        });
        self.wants = wants.into_iter().last().unwrap_or_else(|| self.wants.clone());
        let members = self.node.take(|effect| match effect {
            Effect::Candidates(members) => Some(members.to_vec()),
            _ => None,
        });
        self.members = members.into_iter().last().unwrap_or_else(|| self.members.clone());
        if self.has_binary {
            let made =
                self.node.take(|effect| if let Effect::MakeExecutable(hash) = effect { Some(*hash) } else { None });
            made.into_iter().for_each(|hash| self.node.input(Input::Blob(BlobEvent::Executable(hash))));
        }
        let launched = self.node.take(|effect| match effect {
            Effect::Launch(plan) => Some(LaunchPlan::clone(plan)),
            _ => None,
        });
        for plan in launched {
            self.launched.push(plan.clone());
            let at = self.node.now.wall;
            let enforced = narun_core::confinement::Enforced::default();
            self.node.input(Input::Process(ProcessEvent::Launched {
                run: plan.run,
                pid: 7,
                at,
                enforced,
                ports: plan
                    .ports
                    .iter()
                    .map(|it| GivenPort { port: it.wanted.or(Some(20_000)), ..it.clone() })
                    .collect(),
            }));
        }
        self.signals.extend(self.node.take(|effect| match effect {
            Effect::Signal { run, signal, .. } => Some((*run, *signal)),
            _ => None,
        }));
        self.killed.extend(self.node.take(|effect| match effect {
            Effect::Kill { run } => Some(*run),
            _ => None,
        }));
        self.extended.extend(self.node.take(|effect| match effect {
            Effect::Extend { run, until } => Some((*run, *until)),
            _ => None,
        }));
        self.forgotten.extend(self.node.take(|effect| match effect {
            Effect::Acknowledge { run } => Some(*run),
            _ => None,
        }));
    }

    fn answer(&mut self, question: Question) -> Answer {
        let now = self.node.now;
        if self.is_dark {
            return Answer::NotLeader { leader: None };
        }
        match question {
            Question::Renew { session, known, wall, offer } => {
                if !self.leader.renew(session, wall, now, &self.machine) {
                    return Answer::NoSession;
                }
                self.leader.take_offer(session, offer.as_ref());
                let (me, machine) = (&self.node.engine.cluster.me, &self.machine);
                let jobs = offer.map(|offer| machine.jobs_for(me, known, &offer)).unwrap_or_default();
                Answer::Renewed(Box::new(NodeUpdate { jobs, ..machine.update_for(me, known) }))
            }
            Question::Propose(command) => {
                let reply = self.apply(command);
                Answer::Applied { index: self.index, reply }
            }
            Question::Status => Answer::Status(self.standing.clone()),
            Question::History { cron_job } => Answer::History(self.machine.account(&cron_job)),
            Question::Survey(scope) => {
                let time = self.leader.stamp(now.mono, &self.machine);
                Answer::Survey(Box::new(self.machine.survey(scope, time)))
            }
            Question::States(name) => Answer::States(self.machine.states(name.as_ref())),
            Question::Failed => Answer::Failed(self.machine.failed()),
            Question::Happened { since } => Answer::Happened(self.machine.happened(since)),
            Question::WorkflowRuns(query) => Answer::WorkflowRuns(self.machine.workflow_runs(&query)),
            other => unreachable!("an engine does not ask that: {other:?}"),
        }
    }

    pub(crate) fn apply(&mut self, command: Command) -> narun_ledger_core::command::Reply {
        self.index += 1;
        let now = self.node.now;
        let at = self.leader.stamp(now.mono, &self.machine);
        self.machine.apply(self.index, &Stamped { at, command, wall: now.wall })
    }

    /// Makes a program exit.
    pub(crate) fn end(&mut self, run: RunId, code: i32) {
        let ended = Ended { code: Some(code), signal: None, at: self.node.now.wall, ..Ended::default() };
        self.node.input(Input::Process(ProcessEvent::Exited { run, ended }));
        self.settle();
    }

    pub(crate) fn answers_to(&mut self, request: u64) -> Vec<Result<Response, Refusal>> {
        self.node.take(|effect| match effect {
            Effect::Reply { id, response } if *id == request => Some(response.clone()),
            _ => None,
        })
    }

    pub(crate) fn account(&self, cron_job: &str) -> Account {
        self.machine.account(&CronKey { is_workflow: false, name: name(cron_job), node: None }).unwrap()
    }

    pub(crate) fn problems(&self) -> Vec<String> {
        self.node.engine.view().problems.iter().map(|problem| problem.message.clone()).collect()
    }
}
