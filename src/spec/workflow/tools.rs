//! What `terraform`, `helm` and `kubernetes` steps do. Pure.
//!
//! Such a step makes a plan and applies it. With [`Recipe::plan`] it only makes the plan, and with [`Recipe::given`] it
//! only applies one. A `terraform` step with a script does neither: it gives the script its state. All texts may
//! contain expressions, except those that name a program or a variable.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use narun_core::ids::StateName;

use super::deployment::within_step;
use super::expression::filled;
use super::recipe::{Names, Recipe};

/// The start of the names of the variables in which a tool step gets the secrets that its fields name.
pub const SECRET_PREFIX: &str = "TOOL_SECRET_";

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(rename_all = "lowercase")]
pub enum Tool {
    Terraform(Terraform),
    Helm(Helm),
    Kubernetes(Kubernetes),
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct Terraform {
    /// Empty for `tofu`, or else `terraform`.
    pub program: String,
    pub is_destroy: bool,
    /// The directory of the root module.
    pub dir: String,
    /// The name of the state in the cluster. `None` if the module has a backend of its own.
    pub state: Option<String>,
    pub vars: Map<String, Value>,
    pub var_files: Vec<String>,
    pub targets: Vec<String>,
    /// See [`Deployment::authority`](super::deployment::Deployment::authority).
    #[serde(skip_serializing_if = "String::is_empty")]
    pub authority: String,
}

/// How a step reaches a Kubernetes cluster. Empty fields leave the choice to the tool.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct Cluster {
    pub program: String,
    /// The variable with the content of the kubeconfig file.
    pub kubeconfig: String,
    pub context: String,
    pub namespace: String,
    /// Whether to wait until workloads are ready.
    pub waits: bool,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct Helm {
    pub cluster: Cluster,
    pub action: HelmAction,
    pub release: String,
    pub chart: String,
    pub repository: String,
    pub version: String,
    pub values: Map<String, Value>,
    pub values_files: Vec<String>,
    /// Maps the paths of values to the variables that hold them.
    pub secret_values: BTreeMap<String, String>,
    /// The revision to roll back to. Empty for the previous one.
    pub revision: String,
    /// Whether to upgrade even if the manifests are unchanged, which restores objects that have drifted.
    pub repairs: bool,
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[serde(rename_all = "lowercase")]
pub enum HelmAction {
    /// Also installs.
    #[default]
    Upgrade,
    Uninstall,
    Rollback,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct Kubernetes {
    pub cluster: Cluster,
    pub action: KubernetesAction,
    /// Files and directories with manifests.
    pub paths: Vec<String>,
    /// The manifests in the workflow's file.
    pub objects: Vec<Value>,
    /// A directory with a kustomization.
    pub kustomize: String,
    /// For each Secret, the variable that holds the value of each key.
    pub secrets: BTreeMap<String, BTreeMap<String, String>>,
    /// Whether those values are in base64 already.
    pub is_base64: bool,
    pub forces_conflicts: bool,
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[serde(rename_all = "kebab-case")]
pub enum KubernetesAction {
    #[default]
    Apply,
    Delete,
    Job,
    SyncSecrets,
}

impl Tool {
    /// The field that defines the step.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Terraform(_) => "terraform",
            Self::Helm(_) => "helm",
            Self::Kubernetes(_) => "kubernetes",
        }
    }

    /// The program to run. The first that the host has is used.
    pub fn programs(&self) -> Vec<&str> {
        let (named, usual): (&str, &[&str]) = match self {
            Self::Terraform(terraform) => (&terraform.program, &["tofu", "terraform"]),
            Self::Helm(helm) => (&helm.cluster.program, &["helm"]),
            Self::Kubernetes(kubernetes) => (&kubernetes.cluster.program, &["kubectl"]),
        };
        if named.is_empty() { usual.to_vec() } else { vec![named] }
    }

    /// The paths that must be under the step's working directory.
    pub(super) fn paths(&self) -> Vec<&String> {
        let (one, more) = match self {
            Self::Terraform(terraform) => (Some(&terraform.dir), &terraform.var_files),
            Self::Helm(helm) => (None, &helm.values_files),
            Self::Kubernetes(kubernetes) => (Some(&kubernetes.kustomize), &kubernetes.paths),
        };
        one.filter(|path| !path.is_empty()).into_iter().chain(more).collect()
    }

    /// The texts that select the code to run, or the state to change.
    pub(super) fn selectors(&self) -> Vec<&String> {
        let more = match self {
            Self::Terraform(terraform) => terraform.state.iter().collect(),
            Self::Helm(helm) => vec![&helm.chart, &helm.repository, &helm.release],
            Self::Kubernetes(_) => Vec::new(),
        };
        [self.paths(), more].concat()
    }

    /// The step with the values of its expressions.
    pub fn filled(&self, names: &Names<'_>) -> Result<Self, String> {
        fn fill(value: &mut Value, names: &Names<'_>) -> Result<(), String> {
            match value {
                Value::String(text) => filled(text, names).map(|filled| *text = filled),
                Value::Array(values) => values.iter_mut().try_for_each(|value| fill(value, names)),
                Value::Object(values) => values.values_mut().try_for_each(|value| fill(value, names)),
                Value::Null | Value::Bool(_) | Value::Number(_) => Ok(()),
            }
        }
        let mut value = serde_json::to_value(self).map_err(|error| error.to_string())?;
        fill(&mut value, names)?;
        let tool: Self = serde_json::from_value(value).map_err(|error| error.to_string())?;
        tool.paths().into_iter().try_for_each(|path| within_step(path).map(drop))?;
        Ok(tool)
    }
}

impl Recipe {
    /// The tool with which narun itself plans or applies, as opposed to one that the step's script starts.
    pub fn planning_tool(&self) -> Option<&Tool> {
        self.tool.as_ref().filter(|_| self.run.is_empty() && self.command.is_empty())
    }

    /// The state in the cluster that the step uses, as written.
    pub fn state(&self) -> Option<&String> {
        match &self.tool {
            Some(Tool::Terraform(terraform)) => terraform.state.as_ref(),
            _ => None,
        }
    }

    /// The name of that state, or the start of its name followed by `*` if it has expressions.
    pub fn state_pattern(&self) -> Option<String> {
        let state = self.state()?;
        Some(state.split_once("${{").map_or_else(|| state.clone(), |(start, _)| format!("{start}*")))
    }

    /// Replaces the expressions in the name of the step's state with their values, and returns that name.
    pub fn resolve_state(&mut self, names: &Names<'_>) -> Result<Option<StateName>, String> {
        let Some(Tool::Terraform(Terraform { state: Some(state), .. })) = &mut self.tool else { return Ok(None) };
        *state = filled(state, names)?;
        StateName::new(state).map(Some).map_err(|error| format!("invalid state name: {error}"))
    }

    /// For whom the step acts, if it needs a token.
    pub fn authority(&self) -> Option<&String> {
        match &self.tool {
            Some(Tool::Terraform(Terraform { state: Some(_), authority, .. })) => Some(authority),
            _ => self.deploy.as_ref().map(|deployment| &deployment.authority),
        }
    }

    pub fn authority_mut(&mut self) -> Option<&mut String> {
        match &mut self.tool {
            Some(Tool::Terraform(Terraform { state: Some(_), authority, .. })) => Some(authority),
            _ => self.deploy.as_mut().map(|deployment| &mut deployment.authority),
        }
    }
}

/// Whether two [patterns](Recipe::state_pattern) can name the same state.
pub fn states_overlap(one: &str, other: &str) -> bool {
    let includes = |pattern: &str, name: &str| pattern.strip_suffix('*').is_some_and(|start| name.starts_with(start));
    one == other || includes(one, other) || includes(other, one)
}
