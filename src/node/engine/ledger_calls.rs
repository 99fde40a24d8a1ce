//! Requests to the ledger other than the runner's, and the dispatch of their responses. Pure.

use std::collections::BTreeMap;

use narun_core::feature::Feature;
use narun_core::ids::{NodeKey, WorkflowRunId};
use narun_core::time::Mono;
use narun_ledger_core::question::{Answer, Question};
use narun_ledger_core::rules::Rules;

use crate::effect::Effect;
use crate::input::Request;
use crate::out::Out;
use crate::{ClusterState, Engine};

/// The first request ID. The runner's IDs count up from 0, and those of `preDeploy` from 2^63.
const FIRST: u64 = 1 << 62;

/// The purpose of a request.
#[derive(Debug)]
pub(crate) enum Call {
    /// A survey that a client's request needs.
    ForRequest(u64, Box<Request>),
    /// The periodic survey.
    Checkup,
    /// A command of the workflow start with this number.
    Start(u64),
    /// The run of a waiting plan, with the index of the plan's step.
    Plan(WorkflowRunId, u32),
    /// The voters, requested at this time.
    Voters(Mono),
    /// A survey for the departure of a member, requested at this time.
    Departure(NodeKey, Mono),
    /// The command that orders a departure, with the departure's ID.
    Depart(NodeKey, u64),
    /// For the client's request with this ID, which is about a Terraform state.
    State(u64),
    Triggers(crate::workflows::triggers::Query),
    Notifications(crate::notifications::Query),
    /// A command on the generation of an instance's volumes.
    Generation(crate::transfers::GenerationCall),
    /// The claim of a slot of these volumes' backup schedule.
    Backup(Vec<narun_core::ids::VolumeId>, narun_core::time::Wall),
    /// The command that enters this node's turn in an upgrade.
    Turn,
    /// The response does not matter.
    Ignored,
}

/// The outstanding requests. The ledger responds to each within seconds, if only that it is unavailable.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    open: BTreeMap<u64, Call>,
    count: u64,
}

impl Calls {
    pub(crate) fn take(&mut self, id: u64) -> Option<Call> {
        self.open.remove(&id)
    }
}

impl Engine {
    pub(crate) fn call(&mut self, call: Call, question: Question, out: &mut Out) {
        let id = FIRST + self.calls.count;
        self.calls.count += 1;
        self.calls.open.insert(id, call);
        out.act(Effect::AskLedger { id, question });
    }

    pub(crate) fn call_answered(&mut self, call: Call, answer: Answer, out: &mut Out) {
        self.components.checkup.note(&answer);
        if let Answer::Survey(survey) = &answer {
            self.components.resealing.reseal_plans(&self.cluster, &survey.plans, out);
        }
        match (call, answer) {
            (Call::ForRequest(id, request), Answer::Survey(survey)) => self.execute(id, *request, Some(&survey), out),
            (Call::ForRequest(id, request), _) => self.execute(id, *request, None, out),
            (Call::Checkup, _) => self.components.checkup.search_problems(&self.cluster, out),
            (Call::Start(number), answer) => self.components.starts.start_answered(&self.cluster, number, answer, out),
            (Call::Plan(run, step), answer) => {
                self.components.resealing.plan_found(&self.cluster, (run, step), answer, out);
            }
            (Call::Voters(asked), answer) => {
                self.components.handover.voters_answered(self.cluster.now.mono, asked, answer);
            }
            (Call::Departure(node, asked), answer) => self.components.handover.survey_answered(&node, asked, answer),
            (Call::Depart(node, id), answer) => {
                self.components.handover.depart_answered(self.cluster.now.mono, (&node, id), answer);
            }
            (Call::State(id), answer) => {
                self.components.states.record_decisions(&self.cluster, id, &answer, out);
                self.apply_mutations(out);
                self.components.states.state_answered(&self.cluster, id, answer, out);
            }
            (Call::Notifications(query), answer) => {
                self.components.notifications.notifications_answered(&self.cluster, query, answer, out);
            }
            (Call::Triggers(query), answer) => self.components.triggers.answered(&self.cluster, query, answer, out),
            (Call::Generation(call), answer) => {
                self.components.transfers.generation_answered(&self.cluster, call, answer, out);
            }
            (Call::Backup(volumes, slot), answer) => {
                self.components.snapshots.backup_claimed(&self.cluster, volumes, slot, &answer, out);
            }
            (Call::Turn, answer) => self.components.upgrades.turn_answered(&self.cluster, &answer),
            (Call::Ignored, _) => {}
        }
    }
}

impl ClusterState {
    /// Whether the rules of 0.13.0 are about to apply, or this node is about to learn that they do. Whatever depends on
    /// the rules waits, so that a new cluster or a restarted node never follows those of 0.12.1 for a moment.
    pub(crate) fn awaits_upgrade(&self) -> bool {
        match self.runs.runner().rules() {
            None => self.all_know("this", Feature::UpgradedLedger).is_ok(),
            Some(rules) => rules < Rules::V0_13 && self.all_support(Feature::UpgradedLedger),
        }
    }

    /// Whether the ledger knows surveys and has responded recently.
    pub(crate) fn may_survey(&self) -> bool {
        (self.runs.runner().is_upgraded() || self.awaits_upgrade()) && !self.runs.is_ledger_silent()
    }
}
