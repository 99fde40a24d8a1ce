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

use crate::ClusterState;
use crate::components::Component;
use crate::effect::Effect;
use crate::input::SecretEvent;
use crate::ledger_calls::Call;
use crate::out::Out;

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

impl Component for Resealing {
    fn settle(&mut self, cluster: &ClusterState, out: &mut Out) {
        // A change of the members or their facts marks the whole view.
        if !out.dirty.view {
            return;
        }
        let audience: Vec<NodeKey> = cluster.plan_audience().map(|(node, _)| node).collect();
        if !cluster.workflows.is_empty() && audience != self.audience {
            out.dirty.check_problems_by(cluster.now.mono + CHECKED_AFTER);
        }
        self.audience = audience;
    }
}

impl Resealing {
    /// Starts encrypting the plans that some member cannot decrypt, if this node is the one to do it.
    pub(crate) fn reseal_plans(&mut self, cluster: &ClusterState, plans: &[WaitingPlan], out: &mut Out) {
        let now = cluster.now.mono;
        self.begun.retain(|_, since| now.since(*since) < AGAIN_AFTER);
        for plan in plans.iter().filter(|_| !bug!(PlansNotResealed)) {
            let readers = cluster.readers_of_plan(plan);
            let is_missing = cluster.plan_audience().any(|(node, _)| !readers.contains(&node));
            let first = readers.iter().filter(|node| cluster.is_up(node)).min_by_key(|node| plan.node != Some(**node));
            // A departing node does not wait for another node to notice.
            let is_mine = first == Some(&cluster.me)
                || (readers.contains(&cluster.me) && cluster.departures.is_departing(&cluster.me));
            if is_missing && is_mine && !self.begun.contains_key(&(plan.run, plan.step)) {
                self.begun.insert((plan.run, plan.step), now);
                let query =
                    WorkflowRunQuery { id: Some(plan.run.to_string()), limit: 1, ..WorkflowRunQuery::default() };
                out.call(Call::Plan(plan.run, plan.step), Question::WorkflowRuns(query));
            }
        }
    }

    pub(crate) fn plan_found(&mut self, cluster: &ClusterState, id: PlanId, answer: Answer, out: &mut Out) {
        let Answer::WorkflowRuns(page) = answer else { return };
        let end = page.workflow_runs.first().and_then(|run| run.steps.get(id.1 as usize)?.end.as_ref());
        let Some((plan, before)) = end.and_then(|end| Some((end.report.plan.as_ref()?, &end.readers))) else { return };
        let (Ok(name), Ok(sealed)) = (SecretName::new(&plan.name), BASE64.decode(plan.sealed.as_bytes())) else {
            return;
        };
        let readers = cluster.plan_audience().map(|(node, key)| (Reader::new(node, key), key.clone())).collect();
        self.sealing.insert(name.clone(), (id, before.clone()));
        out.act(Effect::Seal(Box::new(Sealing {
            name,
            id: 0,
            version: 1,
            new_version: 1,
            sealed,
            readers,
            recovery_keys: Vec::new(),
        })));
    }

    pub(crate) fn plan_resealed(&mut self, event: SecretEvent, out: &mut Out) {
        let (SecretEvent::Sealed { name, .. } | SecretEvent::Failed { name }) = &event;
        let Some(((workflow_run, step), before)) = self.sealing.remove(name) else { return };
        let SecretEvent::Sealed { readers, sealed, .. } = event else { return };
        let (readers, sealed) = (readers.iter().map(|reader| reader.node).collect(), BASE64.encode(&sealed));
        let plan = ResealedPlan { workflow_run, step, before, readers, sealed };
        // The next survey shows whether the ledger has accepted it.
        out.call(Call::Ignored, Question::Propose(Command::ResealPlan(Box::new(plan))));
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
