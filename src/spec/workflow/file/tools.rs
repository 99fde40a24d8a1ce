//! Reads the fields `terraform`, `helm` and `kubernetes` of a step. Pure.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use narun_core::ids::ServiceName;

use super::{Draft, Reader, in_our_spelling, text, texts};
use crate::check::joined;
use crate::fields::Field;
use crate::tree::{self, Fields, Node, shortened};
use crate::workflow::deployment::within_step;
use crate::workflow::expression;
use crate::workflow::fields::{HELM, KUBERNETES, TERRAFORM};
use crate::workflow::tools::{Cluster, Helm, HelmAction, Kubernetes, KubernetesAction, SECRET_PREFIX, Terraform, Tool};

const TOOLS: [(&str, &[Field]); 3] = [("terraform", TERRAFORM), ("helm", HELM), ("kubernetes", KUBERNETES)];

/// The first of a step's fields that names a tool.
pub(super) fn tool_field(step: &Fields) -> Option<&'static str> {
    TOOLS.into_iter().map(|(name, _)| name).find(|name| tree::field(step, name).is_some())
}

/// Whether a step has a script that starts OpenTofu or Terraform itself, and gets only its state from `terraform`.
pub(super) fn is_scripted(step: &Fields) -> bool {
    let has = |name: &str| match tree::field(step, name) {
        Some(Node::List(words)) => !words.is_empty(),
        node => node.and_then(Node::text).is_some_and(|script| !script.is_empty()),
    };
    tool_field(step) == Some("terraform") && (has("run") || has("command"))
}

/// Normalises the field names of a step's tools, before they are checked with the step's other fields.
pub(super) fn respell(step: &mut Fields) {
    for (name, node) in step {
        if let (Some((_, table)), Node::Map(fields)) = (TOOLS.iter().find(|(tool, _)| tool == name), node) {
            in_our_spelling(table, fields);
        }
    }
}

/// The fields of one tool.
struct Given<'a> {
    reader: &'a mut Reader,
    fields: Fields,
    path: String,
    /// The secrets that the fields name, each with its variable.
    secrets: Fields,
}

impl Reader {
    /// Reads a step's tool, and adds the secrets that the tool names to those of the step.
    pub(super) fn tool(&mut self, step: &mut Fields, path: &str, draft: &mut Draft) -> Option<Tool> {
        let mut named = TOOLS.into_iter().filter_map(|(name, _)| Some((name, tree::field(step, name)?)));
        let (name, node) = named.next()?;
        if let Some((other, ..)) = named.next() {
            self.wrong(path, format!("combines `{name}` with `{other}`: use a separate step for each"));
        }
        let path = joined(path, name);
        let Node::Map(fields) = node.clone() else {
            return None;
        };
        for (name, node) in &fields {
            self.note_texts(node, &joined(&path, name), draft);
        }
        let mut given = Given { reader: self, fields, path, secrets: Vec::new() };
        let tool = match name {
            "terraform" => Tool::Terraform(given.terraform()),
            "helm" => Tool::Helm(given.helm()),
            _ => Tool::Kubernetes(given.kubernetes()),
        };
        if is_scripted(step) {
            given.only_if(false, &["action", "vars", "var-files", "targets", "program"], "a step without a script");
            if given.text("state").is_empty() {
                given.wrong("state", "missing: expected the name of the state that the script uses");
            }
        }
        if given.text("program").contains("${{") {
            given.wrong("program", "cannot contain expressions, because the user who starts a run could choose it");
        }
        let Given { path, secrets, .. } = given;
        for error in tool.paths().into_iter().filter_map(|path| within_step(path).err()) {
            self.wrong(&path, error);
        }
        if tree::field(step, "secrets").is_none() {
            step.retain(|(name, _)| name != "secrets");
            step.push(("secrets".to_owned(), Node::Map(Vec::new())));
        }
        if let Some((_, Node::Map(own))) = step.iter_mut().find(|(name, _)| name == "secrets") {
            own.extend(secrets);
        }
        Some(tool)
    }

    fn note_texts(&mut self, node: &Node, path: &str, draft: &mut Draft) {
        match node {
            Node::Text(text) => self.note(draft, path.to_owned(), expression::in_text(text)),
            Node::List(nodes) => nodes.iter().for_each(|node| self.note_texts(node, path, draft)),
            Node::Map(fields) => fields.iter().for_each(|(_, node)| self.note_texts(node, path, draft)),
            Node::Null | Node::Flag(..) | Node::Whole(..) | Node::Fraction(..) => {}
        }
    }
}

impl Given<'_> {
    fn terraform(&mut self) -> Terraform {
        let state = tree::text(&self.fields, "state").map(str::to_owned);
        if let Some(Err(error)) = state.as_deref().filter(|state| !state.contains("${{")).map(ServiceName::new) {
            self.wrong("state", format!("invalid state name: {error}"));
        }
        Terraform {
            program: self.text("program"),
            is_destroy: self.text("action") == "destroy",
            dir: self.text("dir"),
            state,
            vars: self.values("vars"),
            var_files: self.list("var-files"),
            targets: self.list("targets"),
            authority: String::new(),
        }
    }

    fn helm(&mut self) -> Helm {
        const OF_UPGRADE: [&str; 7] =
            ["chart", "repository", "version", "values", "values-files", "secret-values", "repair"];
        let action = match self.text("action").as_str() {
            "uninstall" => HelmAction::Uninstall,
            "rollback" => HelmAction::Rollback,
            _ => HelmAction::Upgrade,
        };
        self.only_if(action == HelmAction::Upgrade, &OF_UPGRADE, "`action: upgrade`");
        self.only_if(action == HelmAction::Rollback, &["revision"], "`action: rollback`");
        if action == HelmAction::Upgrade && self.text("chart").is_empty() {
            self.wrong("chart", "missing: expected a directory, an archive, a URL, or a name in `repository`");
        }
        Helm {
            cluster: self.cluster(),
            action,
            release: self.text("release"),
            chart: self.text("chart"),
            repository: self.text("repository"),
            version: self.text("version"),
            values: self.values("values"),
            values_files: self.list("values-files"),
            secret_values: self.secret_map("secret-values", tree::field(&self.fields, "secret-values").cloned()),
            revision: self.text("revision"),
            repairs: tree::flag(&self.fields, "repair") == Some(true),
        }
    }

    fn kubernetes(&mut self) -> Kubernetes {
        let action = match self.text("action").as_str() {
            "delete" => KubernetesAction::Delete,
            "job" => KubernetesAction::Job,
            "sync-secrets" => KubernetesAction::SyncSecrets,
            _ => KubernetesAction::Apply,
        };
        let syncs = action == KubernetesAction::SyncSecrets;
        self.only_if(syncs, &["secrets", "base64"], "`action: sync-secrets`");
        self.only_if(!syncs, &["manifests", "kustomize"], "the other actions");
        let manifests = match tree::field(&self.fields, "manifests").cloned() {
            Some(Node::List(nodes)) => nodes,
            one => Vec::from_iter(one),
        };
        let paths: Vec<String> = manifests.iter().filter_map(Node::text).map(str::to_owned).collect();
        let objects: Vec<Value> = manifests.iter().filter(|node| node.fields().is_some()).map(value_of).collect();
        if paths.len() + objects.len() < manifests.len() {
            self.wrong("manifests", "expected files, directories or objects");
        } else if !syncs && manifests.is_empty() && self.text("kustomize").is_empty() {
            self.wrong("manifests", "missing: expected files, directories or objects, or else `kustomize`");
        }
        let named = tree::field(&self.fields, "secrets").and_then(Node::fields).cloned().unwrap_or_default();
        if syncs && named.is_empty() {
            self.wrong("secrets", "expected Secrets with their keys, as in `secrets: {db: {password: db-password}}`");
        }
        let secrets = named.into_iter().map(|(name, keys)| {
            let keys = self.secret_map(&joined("secrets", &shortened(&name)), Some(keys));
            (name, keys)
        });
        Kubernetes {
            secrets: secrets.collect(),
            cluster: self.cluster(),
            action,
            paths,
            objects,
            kustomize: self.text("kustomize"),
            is_base64: tree::flag(&self.fields, "base64") == Some(true),
            forces_conflicts: tree::flag(&self.fields, "force-conflicts") == Some(true),
        }
    }

    fn cluster(&mut self) -> Cluster {
        let kubeconfig = Some(self.text("kubeconfig")).filter(|name| !name.is_empty());
        Cluster {
            program: self.text("program"),
            kubeconfig: kubeconfig.map(|name| self.variable_for(&name)).unwrap_or_default(),
            context: self.text("context"),
            namespace: self.text("namespace"),
            waits: tree::flag(&self.fields, "wait") != Some(false),
        }
    }

    /// Reads a map whose values name secrets, and returns it with the variables of those secrets.
    fn secret_map(&mut self, name: &str, given: Option<Node>) -> BTreeMap<String, String> {
        let Some(given) = given else { return BTreeMap::new() };
        let entries = given.fields().filter(|fields| fields.iter().all(|(_, secret)| secret.text().is_some()));
        let Some(entries) = entries else {
            self.wrong(name, "expected a map from keys to the names of secrets");
            return BTreeMap::new();
        };
        entries
            .iter()
            .map(|(key, secret)| (key.clone(), self.variable_for(secret.text().unwrap_or_default())))
            .collect()
    }

    /// The variable is named after the secret, because the user of a local run has to set it.
    fn variable_for(&mut self, secret: &str) -> String {
        let mut variable = format!("{SECRET_PREFIX}{}", super::variable(secret));
        while let Some(other) = tree::text(&self.secrets, &variable) {
            if other == secret {
                return variable;
            }
            variable.push('_');
        }
        self.secrets.push((variable.clone(), Node::Text(secret.to_owned())));
        variable
    }

    fn only_if(&mut self, applies: bool, names: &[&str], what: &str) {
        for name in names.iter().filter(|_| !applies) {
            if tree::field(&self.fields, name).is_some() {
                self.wrong(name, format!("applies only to {what}"));
            }
        }
    }

    fn values(&mut self, name: &str) -> Map<String, Value> {
        match tree::field(&self.fields, name).map(|node| (value_of(node), node.described())) {
            None => Map::new(),
            Some((Value::Object(values), _)) => values,
            Some((_, found)) => {
                self.wrong(name, format!("found {found}, expected a map"));
                Map::new()
            }
        }
    }

    fn list(&self, name: &str) -> Vec<String> {
        let one = tree::text(&self.fields, name).map(str::to_owned);
        one.into_iter().chain(texts(tree::field(&self.fields, name))).collect()
    }

    fn text(&self, name: &str) -> String {
        text(&self.fields, name).to_owned()
    }

    fn wrong(&mut self, name: &str, message: impl Into<String>) {
        self.reader.wrong(joined(&self.path, name), message);
    }
}

/// A number that JSON would spell differently, such as the version `1.10`, stays as it was written.
fn value_of(node: &Node) -> Value {
    let number = match node {
        Node::Null => return Value::Null,
        Node::Flag(flag, _) => return Value::Bool(*flag),
        Node::Text(text) => return Value::String(text.clone()),
        Node::List(nodes) => return nodes.iter().map(value_of).collect(),
        Node::Map(fields) => return fields.iter().map(|(name, node)| (name.clone(), value_of(node))).collect(),
        Node::Whole(number, _) => {
            return i64::try_from(*number).map_or_else(|_| number.to_string().into(), Value::from);
        }
        Node::Fraction(number, _) => Value::from(*number),
    };
    let spelled = number.to_string();
    node.text().filter(|written| *written != spelled).map_or(number, Value::from)
}
