//! A workflow without the definitions of its steps, which a matrix can make large. Pure.

use std::collections::{BTreeMap, BTreeSet};

use narun_core::ids::{FileName, NodeName, SecretName, ServiceName};

use super::triggers::Triggers;
use super::{Input, Work, Workflow};
use crate::Privileges;

/// What starts a workflow, and what its steps need.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Outline {
    pub description: String,
    pub inputs: Vec<Input>,
    pub triggers: Triggers,
    /// The names of the steps. A matrix counts once.
    pub steps: Vec<String>,
    /// Each secret with the names under which steps use it, which `--for` of the secret must allow.
    pub secrets: BTreeMap<SecretName, BTreeSet<ServiceName>>,
    /// The shared files that steps mount.
    pub files: BTreeSet<FileName>,
    /// The names of the stored programs that steps run.
    pub images: BTreeSet<String>,
    /// The workflows that steps include.
    pub uses: BTreeSet<String>,
    /// The nodes that are the only named node of some step.
    pub nodes: BTreeSet<NodeName>,
    /// The distinct privileges of the steps' programs.
    pub privileges: BTreeSet<Privileges>,
    /// The `user` of each step that has no container image.
    pub host_users: BTreeSet<Option<String>>,
    /// Whether a step acts for the workflow's deployer: it has `deploy`, or uses a state in the cluster.
    pub deploys: bool,
    /// Whether a step has `terraform`, `helm` or `kubernetes`.
    pub has_tools: bool,
    /// The [patterns](super::recipe::Recipe::state_pattern) of the states that steps use.
    pub states: BTreeSet<String>,
    /// Whether a step sets `NARUN_API` or `NARUN_TOKEN`.
    pub selects_node: bool,
}

impl Outline {
    pub fn of(workflow: &Workflow) -> Self {
        let Workflow {
            name,
            description,
            inputs,
            triggers,
            steps,
            // These matter only for a deploy and for the start of a run, which parse the file.
            concurrency: _,
            has_short_variables: _,
            empty_variables: _,
            ci_feature: _,
            piping_steps: _,
        } = workflow;
        let (description, inputs, triggers) = (description.clone(), inputs.clone(), triggers.clone());
        let mut outline = Self { description, inputs, triggers, ..Self::default() };
        for secret in workflow.triggers.webhook.iter().flat_map(|webhook| webhook.secrets()) {
            outline.secrets.entry(secret.clone()).or_default().insert(name.to_service_name());
        }
        for step in steps {
            if outline.steps.last() != Some(&step.name) {
                outline.steps.push(step.name.clone());
            }
            match &step.work {
                Work::Job { spec, recipe } => {
                    for secret in spec.secrets() {
                        outline.secrets.entry(secret.clone()).or_default().insert(spec.name.clone());
                    }
                    outline.deploys |= recipe.authority().is_some();
                    outline.has_tools |= recipe.tool.is_some();
                    outline.states.extend(recipe.state_pattern());
                    outline.selects_node |= spec.selects_node();
                    outline.privileges.insert(spec.privileges());
                    outline.host_users.extend(spec.container.image.is_none().then(|| spec.confinement.user.clone()));
                    outline.nodes.extend(spec.placement.only_node().cloned());
                    outline.files.extend(spec.files().cloned());
                    outline.images.extend(Some(recipe.image.clone()).filter(|image| !image.is_empty()));
                }
                Work::Uses { workflow, .. } => drop(outline.uses.insert(workflow.clone())),
                Work::Approval(_) => {}
            }
        }
        outline
    }
}
