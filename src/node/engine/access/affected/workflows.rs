//! What a request affects through the steps of workflows. Pure.

use std::collections::BTreeSet;

use narun_core::ids::WorkflowName;
use narun_core::image::Image;
use narun_crdt::access::Action;
use narun_crdt::doc_kind::DocKind;
use narun_spec::ServiceSpec;
use narun_spec::workflow::{self, Workflow};

use super::List;
use crate::access::{Affected, Object};
use crate::blobs::names::can_select;

impl List<'_> {
    /// The programs of an existing workflow and of all workflows that include it. The steps of a run pass outputs and
    /// files to each other, so what reaches one step reaches them all.
    pub(super) fn workflow(&mut self, name: &WorkflowName, through: Option<&Object>) {
        let cluster = self.cluster;
        let found = cluster.workflows_including(name);
        let itself = Object::new("workflow", name);
        for (user, known) in found.into_iter().filter_map(|user| cluster.workflows.get_key_value(user)) {
            let (owner, through) = (Object::new("workflow", user), through.or((user != name).then_some(&itself)));
            let Some(outline) = &known.outline else {
                self.unknown_program(owner, through);
                continue;
            };
            for privileges in &outline.privileges {
                let (owner, through, privileges) = (owner.clone(), through.cloned(), Some(privileges.clone()));
                self.items.push(Affected::Program { owner, through, privileges });
            }
            // A workflow without programs of its own still decides when those of others run, and with which inputs.
            let own = cluster.tokens.get(self.token_id).map(|token| token.grant());
            if known.file.deployer.as_ref().is_none_or(|deployer| Some(&deployer.grant) != own.as_ref()) {
                self.foreign_workflow(owner, through, outline);
            }
        }
        self.items.extend(cluster.deployers_behind(name, through));
    }

    /// A workflow that was deployed with other rights is affected like the workflows that it uses.
    fn foreign_workflow(&mut self, owner: Object, through: Option<&Object>, outline: &workflow::outline::Outline) {
        let cluster = self.cluster;
        self.items.push(Affected::Within { owner: owner.clone(), through: through.cloned() });
        self.items.push(Affected::Data(owner.to_string()));
        let (mut found, mut open) = (BTreeSet::new(), vec![outline]);
        while let Some(outline) = open.pop() {
            let used = cluster.outlines().filter(|(name, _)| outline.uses.contains(name.as_str()));
            for (_, used) in used.filter(|(name, _)| found.insert(*name)) {
                open.push(used);
                self.items.extend(used.privileges.iter().map(|privileges| Affected::Program {
                    owner: owner.clone(),
                    through: through.cloned(),
                    privileges: Some(privileges.clone()),
                }));
            }
        }
    }

    pub(super) fn replaced_workflow(&mut self, name: &WorkflowName) {
        self.document(DocKind::Workflow(name.clone()));
        self.workflow(name, None);
    }

    pub(super) fn new_workflow(&mut self, text: &str) {
        let Ok(parsed) = Workflow::parse(text) else {
            return self.items.push(Affected::Reserved("storing an invalid workflow".to_owned()));
        };
        self.document(DocKind::Workflow(parsed.name.clone()));
        for step in &parsed.steps {
            match &step.work {
                workflow::Work::Job { spec, recipe } => {
                    self.new_program(spec, Some(&step.name), &[]);
                    self.items.extend(recipe.deploy.as_ref().map(|_| Affected::Action(Action::ServiceDeploy)));
                    if let Some(pattern) = recipe.state_pattern() {
                        self.items.extend([Action::StateRead, Action::StateWrite].map(Affected::Action));
                        self.state(&pattern);
                    }
                    if let Some(name) = recipe.image.trim().split(':').next().filter(|name| !name.is_empty()) {
                        self.name("program of", name);
                    }
                }
                workflow::Work::Uses { workflow, .. } => {
                    self.name("workflow", workflow);
                    self.items.push(Affected::Action(Action::WorkflowRun));
                }
                workflow::Work::Approval(_) => {}
            }
        }
        self.webhook_secrets(&parsed);
        self.replaced_workflow(&parsed.name);
    }

    /// The node reads these secrets for the workflow, and sends one of them to a URL in the file. That needs the same
    /// rights as a step that reads them.
    fn webhook_secrets(&mut self, parsed: &Workflow) {
        let has_program = parsed.steps.iter().any(|step| matches!(step.work, workflow::Work::Job { .. }));
        for name in parsed.triggers.webhook.iter().flat_map(|webhook| webhook.secrets()) {
            if !has_program {
                let what = "a secret in the webhook of a workflow that runs no program of its own";
                self.items.push(Affected::Reserved(what.to_owned()));
            }
            let users = self.cluster.secrets.all().get(name).map(|secret| &secret.services);
            self.read(Object::new("secret", name), users, &parsed.name.to_service_name());
        }
    }

    /// The workflows whose `image` may select one of a revision's binaries.
    pub(super) fn users_of_programs(&mut self, spec: &ServiceSpec, images: &[Image]) {
        let (cluster, through) = (self.cluster, Object::new("program of", &spec.name));
        let selects = |name: &String| images.iter().any(|image| can_select(name, &spec.name, &spec.tag, image));
        for (workflow, _) in cluster.outlines().filter(|(_, outline)| outline.images.iter().any(selects)) {
            self.workflow(workflow, Some(&through));
        }
    }
}
