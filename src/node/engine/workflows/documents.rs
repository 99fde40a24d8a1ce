//! Workflow files, which any node accepts and all nodes store. Pure. Workflow runs are in the ledger.

use std::collections::BTreeMap;
use std::sync::Arc;

use narun_core::feature::Feature;
use narun_core::ids::WorkflowName;
use narun_core::image::Image;
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_crdt::catalog::DocKey;
use narun_crdt::document::{Content, REVISIONS_MAX, RevisionId};
use narun_crdt::workflow_file::{Deployer, WorkflowFile};
use narun_ledger_core::runner::CronPlan;
use narun_ledger_core::time::Slot;
use narun_ledger_core::workflow_run::TEXT_LEN_MAX;
use narun_spec::timetable::Timetable;
use narun_spec::workflow::outline::Outline;
use narun_spec::workflow::{Step, Work, Workflow};
use narun_spec::{CronPolicy, OnNodeLoss};

use crate::ClusterState;
use crate::editor::Editor;
use crate::effect::Response;
use crate::out::Out;
use crate::requests::Answer;
use crate::view::WorkflowView;

/// The maximum number of workflows in a cluster.
const WORKFLOWS_MAX: usize = 1_000;

/// All workflows, by name.
pub(crate) type Workflows = BTreeMap<WorkflowName, WorkflowView>;

/// Reads a workflow's document. An unchanged text is not parsed again.
pub(crate) fn read(name: &WorkflowName, document: &Content, before: Option<WorkflowView>) -> Option<WorkflowView> {
    Some(view_of(name, WorkflowFile::of(document)?, before))
}

fn view_of(name: &WorkflowName, file: WorkflowFile, before: Option<WorkflowView>) -> WorkflowView {
    let outline = match before.filter(|before| before.file.text == file.text) {
        Some(before) => before.outline,
        None => Workflow::parse(&file.text).ok().map(|parsed| Arc::new(Outline::of(&parsed))),
    };
    WorkflowView { name: name.clone(), file: Arc::new(file), outline }
}

impl Editor<'_> {
    /// Stores a validated workflow file.
    pub(crate) fn put_workflow(
        &mut self,
        name: &WorkflowName,
        (text, images, is_paused): (String, Vec<Image>, Option<bool>),
        (by, deployer): (String, Option<Deployer>),
        out: &mut Out,
    ) -> Answer {
        self.cluster().all_know("workflows", Feature::Workflows)?;
        let limit = |text: String| Err(Refusal::limit(text));
        if text.len() > TEXT_LEN_MAX {
            return limit(format!("the file is {} bytes long; the limit is {TEXT_LEN_MAX}", text.len()));
        }
        let before = self.cluster().workflows.get(name);
        let known = before.map(|before| &before.file);
        let is_paused = is_paused.or_else(|| known.map(|known| known.is_paused)).unwrap_or_default();
        // An administrator gives a token's workflow all rights by deploying it again.
        let deploys = before.and_then(|before| before.outline.as_ref()).is_some_and(|outline| outline.deploys);
        let is_handed_over = match (known.and_then(|known| known.deployer.as_ref()), &deployer) {
            (Some(_), None) => true,
            // Another token resumes suspended `deploy` steps in the same way, or gives them its own rights.
            (Some(old), Some(new)) => {
                deploys && old != new && (self.cluster().is_revoked(old) || old.grant != new.grant)
            }
            (None, _) => false,
        };
        let is_same = known.is_some_and(|known| known.text == text && known.images == images);
        match known {
            Some(known) if is_same && known.is_paused == is_paused && !is_handed_over => {
                return Ok(Response::Revised { revision: known.number, changed: false });
            }
            None if self.cluster().workflows.len() >= WORKFLOWS_MAX => {
                return limit(format!("too many workflows: the limit is {WORKFLOWS_MAX}"));
            }
            _ => {}
        }
        let parsed = Workflow::parse(&text).ok();
        if !is_same {
            self.cluster().check_workflow_images(parsed.as_ref(), &images)?;
        }
        let has_rule = |step: &Step| matches!(&step.work, Work::Approval(approval) if approval.rule.is_some());
        if parsed.as_ref().is_some_and(|parsed| parsed.steps.iter().any(has_rule)) {
            self.cluster().all_know("`approvers`, `approvalsRequired` and `selfApproval`", Feature::ApprovalRules)?;
        }
        if parsed.as_ref().is_some_and(|parsed| parsed.has_short_variables) {
            self.cluster()
                .all_know("`NAME=value` and `{secret: NAME}` in a workflow's `env`", Feature::ShortVariables)?;
        }
        if parsed.as_ref().is_some_and(|parsed| !parsed.empty_variables.is_empty()) {
            self.cluster().all_know("variables without a value in a workflow's `env`", Feature::EmptyVariables)?;
        }
        if let Some(feature) = parsed.as_ref().and_then(|parsed| parsed.ci_feature) {
            self.cluster().all_know(feature, Feature::CiWorkflows)?;
        }
        for step in parsed.iter().flat_map(|parsed| &parsed.steps) {
            let Work::Job { spec, .. } = &step.work else { continue };
            for (field, since) in spec.gated_fields() {
                self.cluster().all_know(&format!("`{field}`"), Feature::SpecField(since))?;
            }
        }
        let outline = parsed.as_ref().map(Outline::of).unwrap_or_default();
        if outline.has_tools {
            self.cluster().all_know("`terraform`, `helm` and `kubernetes` steps", Feature::ToolSteps)?;
        }
        if outline.deploys {
            self.cluster().all_know("`deploy` steps", Feature::DeploySteps)?;
        }
        if outline.selects_node {
            self.cluster().all_know("`NARUN_API` and `NARUN_TOKEN` in `env`", Feature::DeploySteps)?;
        }
        if outline.triggers.cron.as_ref().is_some_and(|cron| cron.is_quartz()) {
            self.cluster().all_know("Quartz and AWS schedules", Feature::QuartzSchedules)?;
        }
        if outline.triggers.webhook.as_ref().is_some_and(|webhook| webhook.is_for_forges()) {
            self.cluster()
                .all_know("the secret, filters, `commit` and `status` of `on.webhook`", Feature::ForgeWebhooks)?;
        }
        let cron = parsed.and_then(|parsed| parsed.triggers.cron);
        let firing = before.filter(|before| !before.file.is_paused).and_then(|before| {
            Some((before, before.outline.as_ref()?.triggers.cron.as_ref().filter(|cron| !cron.policy.suspend)?))
        });
        let scheduled_since = firing.filter(|(_, was)| cron.as_ref() == Some(was)).map(|(it, _)| it.scheduled_since());
        let resumed_at = firing.map(|(before, _)| before.resumed_at()).filter(|at| Some(*at) != scheduled_since);
        let mut earlier = self.cluster().workflow_timetables(name);
        earlier.pop_if(|_| scheduled_since.is_some());
        // As many are kept as a schedule has revisions.
        let earlier = earlier.split_off(earlier.len().saturating_sub(REVISIONS_MAX));
        let (key, at) = (DocKey::workflow(name), self.cluster().now.wall);
        let file = |number| {
            WorkflowFile { number, text, at, by, is_paused, scheduled_since, deployer, images, resumed_at, earlier }
                .encode()
        };
        Ok(Response::Revised { revision: self.put_revision(&key, file, out).number, changed: true })
    }

    /// The workflow keeps its deployer, and with that its rights.
    pub(crate) fn pause_workflow(&mut self, name: &WorkflowName, is_paused: bool, out: &mut Out) -> Answer {
        let missing = || Refusal::not_found(format!("no workflow `{name}`"));
        let WorkflowFile { text, by, deployer, images, .. } =
            (*self.cluster().workflows.get(name).ok_or_else(missing)?.file).clone();
        self.put_workflow(name, (text, images, Some(is_paused)), (by, deployer), out)
    }

    pub(crate) fn delete_workflow(&mut self, name: &WorkflowName, out: &mut Out) -> Answer {
        let key = DocKey::workflow(name);
        Ok(Response::Deleted { existed: self.cluster().delete_document(&key, out) })
    }
}

impl ClusterState {
    pub(crate) fn workflow_views(&self) -> Vec<WorkflowView> {
        self.workflows.values().cloned().collect()
    }

    /// The outlines of all workflows that this version can read.
    pub(crate) fn outlines(&self) -> impl Iterator<Item = (&WorkflowName, &Outline)> {
        self.workflows.iter().filter_map(|(name, workflow)| Some((name, workflow.outline.as_deref()?)))
    }

    /// The timetables that a workflow has had, even if it is deleted, oldest first, each with the time of its deploy.
    pub(crate) fn workflow_timetables(&self, name: &WorkflowName) -> Vec<(Wall, Timetable)> {
        let deleted = || {
            let file = WorkflowFile::last_of(self.catalog.get(&DocKey::workflow(name))?.content())?;
            Some(view_of(name, file, None))
        };
        let Some(last) = self.workflows.get(name).cloned().or_else(deleted) else { return Vec::new() };
        let current = last.timetable().map(|timetable| (last.scheduled_since(), timetable));
        last.file.earlier.iter().cloned().chain(current).collect()
    }
}

/// The plan of a workflow's schedule, if it has one.
pub(crate) fn plan_of(workflow: &WorkflowView, now: Wall) -> Option<CronPlan> {
    let cron = workflow.outline.as_ref()?.triggers.cron.as_ref()?;
    let revision = RevisionId { number: workflow.file.number, hash: [0; 4] };
    let plan = CronPlan::new(workflow.name.as_str(), cron, workflow.file.is_paused, revision)?;
    Some(CronPlan {
        // The ledger accepts one workflow run per slot, so another node can safely try again.
        policy: CronPolicy { on_node_loss: OnNodeLoss::Rerun, ..plan.policy },
        suspended_until: Slot::at(workflow.resumed_at().min(now)),
        edited: Slot::at(workflow.scheduled_since().min(now)),
        is_per_node: false,
        ..plan
    })
}
