//! Keeps waiting plans readable while members join and leave. Pure: a shell encrypts and decrypts.
//!
//! A step encrypts its plan for the members that its node knows. If a member cannot decrypt a waiting plan, a node that
//! can encrypts it again for all members and replaces it in the ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use data_encoding::BASE64;

use narun_core::ids::{NodeKey, SecretName, WorkflowRunId};
use narun_core::time::Mono;
use narun_crdt::secret::{Reader, Sealing};
use narun_ledger_core::command::Command;
use narun_ledger_core::question::{Answer, Question};
use narun_ledger_core::survey::WaitingPlan;
use narun_ledger_core::workflow_run::{ResealedPlan, WorkflowRunQuery};

use crate::effect::Effect;
use crate::input::SecretEvent;
use crate::ledger_calls::Call;
use crate::out::Out;
use crate::{ClusterState, Engine};

/// A member that was admitted this long before a step started was known to the step's node.
const KNOWN_AFTER: Duration = Duration::from_secs(60);

/// How long an attempt to encrypt a plan may take before it is repeated.
const AGAIN_AFTER: Duration = Duration::from_secs(5);

/// How long after a change of the members the plans are checked, so that a series of changes causes one check.
const CHECKED_AFTER: Duration = Duration::from_millis(300);

/// A run, and the index of the step that made the plan.
type PlanId = (WorkflowRunId, u32);

#[derive(Debug, Default)]
pub(crate) struct Resealing {
    /// The plans that this node has started to encrypt recently, and when.
    begun: BTreeMap<PlanId, Mono>,
    /// The plans that the shell is encrypting, with their earlier readers.
    sealing: BTreeMap<SecretName, (PlanId, Vec<NodeKey>)>,
    /// The members with known keys when the plans were last checked.
    audience: Vec<NodeKey>,
}

impl Resealing {
    /// Whether the shell reports on a plan rather than a secret.
    pub(crate) fn is_about(&self, event: &SecretEvent) -> bool {
        let (SecretEvent::Sealed { name, .. } | SecretEvent::Failed { name }) = event;
        self.sealing.contains_key(name)
    }
}

impl Engine {
    pub(crate) fn members_changed_for_plans(&mut self) {
        let audience: Vec<NodeKey> = self.cluster.plan_audience().map(|(node, _)| node).collect();
        if !self.cluster.workflows.is_empty() && audience != self.resealing.audience {
            self.checkup.hurry(self.cluster.now.mono + CHECKED_AFTER);
        }
        self.resealing.audience = audience;
    }

    /// Starts encrypting the plans that some member cannot decrypt, if this node is the one to do it.
    pub(crate) fn reseal_plans(&mut self, plans: &[WaitingPlan], out: &mut Out) {
        let now = self.cluster.now.mono;
        self.resealing.begun.retain(|_, since| now.since(*since) < AGAIN_AFTER);
        for plan in plans.iter().filter(|_| !bug!(PlansNotResealed)) {
            let readers = self.cluster.readers_of_plan(plan);
            let is_missing = self.cluster.plan_audience().any(|(node, _)| !readers.contains(&node));
            let first =
                readers.iter().filter(|node| self.cluster.is_up(node)).min_by_key(|node| plan.node != Some(**node));
            // A departing node does not wait for another node to notice.
            let is_mine = first == Some(&self.cluster.me)
                || (readers.contains(&self.cluster.me) && self.handover.is_departing(&self.cluster.me));
            if is_missing && is_mine && !self.resealing.begun.contains_key(&(plan.run, plan.step)) {
                self.resealing.begun.insert((plan.run, plan.step), now);
                let query =
                    WorkflowRunQuery { id: Some(plan.run.to_string()), limit: 1, ..WorkflowRunQuery::default() };
                self.call(Call::Plan(plan.run, plan.step), Question::WorkflowRuns(query), out);
            }
        }
    }

    pub(crate) fn plan_found(&mut self, id: PlanId, answer: Answer, out: &mut Out) {
        let Answer::WorkflowRuns(page) = answer else { return };
        let end = page.workflow_runs.first().and_then(|run| run.steps.get(id.1 as usize)?.end.as_ref());
        let Some((plan, before)) = end.and_then(|end| Some((end.report.plan.as_ref()?, &end.readers))) else { return };
        let (Ok(name), Ok(sealed)) = (SecretName::new(&plan.name), BASE64.decode(plan.sealed.as_bytes())) else {
            return;
        };
        let readers = self.cluster.plan_audience().map(|(node, key)| (Reader::new(node, key), key.clone())).collect();
        self.resealing.sealing.insert(name.clone(), (id, before.clone()));
        out.act(Effect::Seal(Box::new(Sealing { name, id: 0, version: 1, new_version: 1, sealed, readers })));
    }

    pub(crate) fn plan_resealed(&mut self, event: SecretEvent, out: &mut Out) {
        let (SecretEvent::Sealed { name, .. } | SecretEvent::Failed { name }) = &event;
        let Some(((workflow_run, step), before)) = self.resealing.sealing.remove(name) else { return };
        let SecretEvent::Sealed { readers, sealed, .. } = event else { return };
        let (readers, sealed) = (readers.iter().map(|reader| reader.node).collect(), BASE64.encode(&sealed));
        let plan = ResealedPlan { workflow_run, step, before, readers, sealed };
        // The next survey shows whether the ledger has accepted it.
        self.call(Call::Ignored, Question::Propose(Command::ResealPlan(Box::new(plan))), out);
    }
}

impl ClusterState {
    /// The members that may have to apply a plan, with their keys.
    fn plan_audience(&self) -> impl Iterator<Item = (NodeKey, &String)> {
        let members = self.nodes.members().iter().filter(|(_, member)| member.role.carries_work());
        members.filter_map(|(node, _)| Some((*node, self.reports.facts(node)?.recipient.as_ref()?)))
    }

    /// The members that are known to be able to decrypt a plan.
    pub(crate) fn readers_of_plan(&self, plan: &WaitingPlan) -> BTreeSet<NodeKey> {
        let members = self.nodes.members().iter().filter(|(node, member)| match plan.readers.is_empty() {
            true => plan.node == Some(**node) || plan.begun.since(member.at) >= KNOWN_AFTER,
            false => plan.readers.contains(node),
        });
        members.map(|(node, _)| *node).collect()
    }
}
