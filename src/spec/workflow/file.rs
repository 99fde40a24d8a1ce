//! Parses a workflow file into a validated [`Workflow`]. Pure.

mod approval;
mod cache;
mod carried;
mod concurrency;
mod deploy;
mod inputs;
mod links;
mod matrix;
mod titles;
mod tool_plans;
mod tools;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_json::{Value, json};

use narun_core::ids::WorkflowName;

use self::matrix::{Combination, fill_in};
use super::expression::{self, Expression};
use super::fields::{TOP, is_shared, of_steps};
use super::graph::Link;
use super::recipe::{LAST_SCRIPT_SECONDS, Recipe, Shell};
use super::{Approval, Input, STEP_PROGRAM, Step, Work, Workflow, pipelines, triggers};
use crate::check::{self, joined, plain};
use crate::execution::{Supervision, signal_number};
use crate::fields::Field;
use crate::mistake::{MISTAKES_MAX, Mistake, Mistakes};
use crate::tree::{self, Fields, Node, shortened};
use crate::{FileKind, ServiceSpec, schema, variables};

/// Maximum number of steps in a workflow, counting each matrix combination.
pub const STEPS_MAX: usize = 1_000;

/// How long after its own timeout a step that has not stopped is killed, in seconds.
const OVERTIME_SECONDS: u64 = 300;

/// The default `stopGraceSeconds` of a tool step. OpenTofu finishes its open requests to providers and saves its state.
const TOOL_GRACE_SECONDS: u64 = 300;

const FUNCTIONS: &str = "`contains`, `startsWith` and `endsWith`";

/// The JSON schema (draft 2020-12) of the file.
pub fn workflow_schema() -> Value {
    let mut schema = schema::of("narun workflow", "Steps that run in the cluster, in YAML or JSON.", TOP);
    schema["properties"]["steps"] = json!({
        "type": "array", "description": "the workflow's steps", "minItems": 1, "maxItems": STEPS_MAX,
        "items": schema::of_map(&of_steps()),
    });
    schema
}

impl Workflow {
    /// Parses and validates a workflow in YAML or JSON. Returns all errors, not only the first.
    pub fn parse(text: &str) -> Result<Self, Mistakes> {
        Self::read(text, false).map_err(|mistakes| FileKind::explain(text, Some(FileKind::Workflow), mistakes))
    }

    /// The mistakes of a valid workflow with which it still runs: an empty `if`, and invalid expressions in `approve`.
    pub fn tolerated_mistakes(text: &str) -> Vec<String> {
        Self::read(text, true).err().iter().flat_map(Mistakes::iter).map(ToString::to_string).collect()
    }

    fn read(text: &str, is_strict: bool) -> Result<Self, Mistakes> {
        let tree =
            Node::read(text).map_err(|e| Mistake::new("", e.to_string().replace("specification", "workflow")))?;
        let Node::Map(mut top) = tree else {
            let message = format!("found {}, expected a map of fields, such as `name: release`", tree.described());
            return Err(Mistake::new("", message).into());
        };
        let mut reader = Reader { is_strict, ..Reader::default() };
        in_our_spelling(TOP, &mut top);
        let empty_variables = variables::fill_empty(&mut top, text);
        if tree::field(&top, "jobs").is_some() && tree::field(&top, "steps").is_none() {
            reader.wrong("jobs", "a workflow has `steps`, each of which is a job; use `needs` to order them");
            Mistakes::check(reader.mistakes)?;
            return Err(Mistake::new("steps", "missing").into());
        }
        check::fields(TOP, &top, "", &mut reader.mistakes);
        reader.inputs = reader.read_inputs(tree::field(&top, "inputs"));
        reader.env = reader.variables(tree::field(&top, "env"), "env");
        reader.workspace = reader.workspace(tree::field(&top, "workspace"), "workspace");
        reader.note_new_fields(&top, &["`concurrency`", "`shell`"]);
        reader.shell = shell(&top);
        let concurrency = reader.concurrency(tree::field(&top, "concurrency"));
        let name = tree::field(&top, "name").and_then(Node::text).and_then(|name| WorkflowName::new(name).ok());
        let triggers = triggers::read(name.as_ref(), tree::field(&top, "on"), &reader.inputs, &mut reader.mistakes);
        if triggers.expressions().iter().any(Expression::has_call) {
            reader.uses_new(FUNCTIONS);
        }
        let steps = reader.steps(name.as_ref(), tree::field(&top, "steps"));
        reader.restore_places();
        Mistakes::check(reader.mistakes)?;
        let description = tree::field(&top, "description").and_then(Node::text).unwrap_or_default().to_owned();
        Ok(Self {
            name: name.expect("it was checked"),
            description,
            inputs: reader.inputs,
            triggers,
            concurrency,
            steps,
            has_short_variables: reader.has_short_variables,
            empty_variables: empty_variables.into_iter().collect(),
            ci_feature: reader.ci_feature,
            piping_steps: reader.piping_steps,
        })
    }
}

/// Normalises field names that differ only in case, dashes or underscores.
pub(super) fn in_our_spelling(table: &[Field], given: &mut Fields) {
    let names: BTreeSet<String> = given.iter().map(|(name, _)| name.clone()).collect();
    for (name, _) in given {
        let is_known = table.iter().any(|row| row.name == name);
        let meant = table.iter().find(|row| plain(row.name) == plain(name)).filter(|_| !is_known && name.len() < 64);
        if let Some(row) = meant.filter(|row| !names.contains(row.name)) {
            row.name.clone_into(name);
        }
    }
}

/// A step as it was written, with one combination of its matrix.
struct Draft {
    /// The step's index in the file.
    place: usize,
    step: Step,
    /// The names that any combination of the step's matrix has.
    matrix_names: Rc<BTreeSet<String>>,
    /// The step's expressions, each with the path of its field.
    expressions: Vec<(String, Expression)>,
    /// The index of the step whose plan this step applies.
    applies: Option<usize>,
    /// The indices of the steps whose artifacts this step receives.
    takes: Vec<usize>,
}

#[derive(Default)]
struct Reader {
    /// Whether [`Workflow::tolerated_mistakes`] are errors.
    is_strict: bool,
    mistakes: Vec<Mistake>,
    /// The variables of all steps, in the form of a specification.
    env: Vec<(String, Node)>,
    inputs: Vec<Input>,
    /// The default workspace of steps.
    workspace: String,
    /// The default shell of steps, if the workflow names one.
    shell: Option<Shell>,
    has_short_variables: bool,
    ci_feature: Option<&'static str>,
    piping_steps: Vec<String>,
    /// The index in the file of each step, once tool steps are split.
    origins: Vec<usize>,
}

impl Reader {
    /// Records that the file uses one of the features for CI.
    fn uses_new(&mut self, feature: &'static str) {
        self.ci_feature.get_or_insert(feature);
    }

    /// Records the first of these fields that is present. Earlier versions reject them even without a value.
    fn note_new_fields(&mut self, given: &Fields, new: &[&'static str]) {
        let is_given = |quoted: &&str| given.iter().any(|(name, _)| name == quoted.trim_matches('`'));
        self.ci_feature = self.ci_feature.or_else(|| new.iter().copied().find(is_given));
    }

    fn wrong(&mut self, path: impl Into<String>, message: impl Into<String>) {
        let mistake = Mistake::new(path, message);
        // Every combination of a matrix reports the same errors.
        if !self.mistakes.contains(&mistake) {
            self.mistakes.push(mistake);
        }
    }

    /// Reads variables from a map or a list, and converts them to the form of a specification.
    fn variables(&mut self, given: Option<&Node>, path: &str) -> Vec<(String, Node)> {
        self.has_short_variables |= match given {
            Some(Node::Map(given)) => given.iter().any(|(_, node)| matches!(node, Node::Map(_))),
            Some(Node::List(list)) => list.iter().any(|node| node.text().is_some()),
            _ => false,
        };
        let entries = variables::read(given.unwrap_or(&Node::Null), path, &mut self.mistakes);
        entries.into_iter().map(|node| (variables::name_of(&node).unwrap_or_default().to_owned(), node)).collect()
    }

    fn steps(&mut self, workflow: Option<&WorkflowName>, given: Option<&Node>) -> Vec<Step> {
        let list = match given {
            Some(Node::List(list)) if !list.is_empty() => list,
            None => return Vec::new(),
            Some(other) => {
                let message = format!(
                    "found {}, expected a list, as in `steps: [{{run: make}}]`",
                    match other {
                        Node::List(_) => "an empty list".to_owned(),
                        other => other.described(),
                    }
                );
                self.wrong("steps", message);
                return Vec::new();
            }
        };
        let table = of_steps();
        let mut steps: Vec<Fields> = Vec::new();
        for (place, node) in list.iter().enumerate() {
            let Node::Map(given) = node else {
                self.wrong(at(place), format!("found {}, expected a map, as in `- run: make`", node.described()));
                continue;
            };
            let mut given = given.clone();
            in_our_spelling(&table, &mut given);
            tools::respell(&mut given);
            given.iter_mut().filter(|(name, _)| name == "nodes").for_each(|(_, nodes)| with_names(nodes));
            if let Some(hint) = foreign(&given) {
                self.wrong(joined(&at(place), hint.0), hint.1);
                continue;
            }
            check::fields(&table, &given, &at(place), &mut self.mistakes);
            self.note_new_fields(&given, &["`id`", "`shell`", "`fail-fast`", "`cache`"]);
            steps.push(given);
            if self.mistakes.len() > MISTAKES_MAX {
                return Vec::new();
            }
        }
        if !self.mistakes.is_empty() {
            // The remaining checks would report the same errors again.
            return Vec::new();
        }
        let mut titles = self.name_steps(&mut steps);
        if self.mistakes.is_empty() {
            self.split_tool_steps(&mut steps, &mut titles);
        }
        if !self.mistakes.is_empty() {
            return Vec::new();
        }
        let names: Vec<String> = steps.iter().map(|step| text(step, "name").to_owned()).collect();
        for (place, name) in names.iter().enumerate() {
            if let Some(other) = names[..place].iter().position(|other| other == name) {
                self.wrong(
                    joined(&at(place), "name"),
                    format!("`{name}` is also the name of `{}`", at(self.origins[other])),
                );
            }
        }
        let mut drafts = Vec::new();
        for (place, step) in steps.iter().enumerate() {
            let Some(combinations) = self.combinations(step, place) else { continue };
            if drafts.len() + combinations.len() > STEPS_MAX {
                self.wrong(
                    "steps",
                    format!("there are more than {STEPS_MAX} steps, counting each `matrix` combination"),
                );
                return Vec::new();
            }
            let known: Rc<BTreeSet<String>> = Rc::new(combinations.iter().flat_map(|it| it.keys()).cloned().collect());
            for matrix in combinations {
                let title = titles[place].as_ref().and_then(|title| self.title_of(title, &matrix, &known, place));
                let Some(mut draft) = self.draft(workflow, &steps, place, matrix, &known) else { continue };
                draft.step.title = title;
                drafts.push(draft);
            }
            if self.mistakes.len() > MISTAKES_MAX {
                return Vec::new();
            }
        }
        self.link(&steps, &names, &mut drafts);
        if self.mistakes.is_empty() {
            self.check_names(&drafts, &names);
        }
        drafts.into_iter().map(|draft| draft.step).collect()
    }

    /// Fills in the matrix values of a step, and returns its condition.
    fn fill(&mut self, step: &mut Fields, matrix: &Combination, names: &BTreeSet<String>, path: &str) -> String {
        step.iter_mut().for_each(|(_, node)| fill_in(node, matrix));
        if text(step, "if").is_empty() && self.is_strict && step.iter().any(|(name, _)| name == "if") {
            let message = "is empty, so the step would always run: write a condition, or remove `if`";
            self.wrong(joined(path, "if"), message);
        }
        let has_condition = !text(step, "if").is_empty();
        // `include` may have given a name only to other combinations.
        let missing = names.iter().filter(|name| !matrix.contains_key(*name));
        let missing: Combination = missing.map(|name| (name.clone(), String::new())).collect();
        step.iter_mut().for_each(|(_, node)| fill_in(node, &missing));
        match text(step, "if") {
            "" if has_condition => false.to_string(),
            condition => condition.to_owned(),
        }
    }

    fn draft(
        &mut self,
        workflow: Option<&WorkflowName>,
        steps: &[Fields],
        place: usize,
        matrix: Combination,
        matrix_names: &Rc<BTreeSet<String>>,
    ) -> Option<Draft> {
        let (mut step, path) = (steps[place].clone(), at(place));
        let condition = self.fill(&mut step, &matrix, matrix_names, &path);
        let mut draft = Draft {
            place,
            matrix_names: Rc::clone(matrix_names),
            expressions: Vec::new(),
            applies: None,
            takes: Vec::new(),
            step: Step {
                name: text(&step, "name").to_owned(),
                title: None,
                link: Link {
                    needs: Vec::new(),
                    condition: condition.clone(),
                    is_always: matches!(tree::field(&step, "always"), Some(Node::Flag(true, _))),
                    is_fail_fast: matches!(tree::field(&step, "fail-fast"), Some(Node::Flag(true, _))),
                    matrix: matrix.clone(),
                    ..Link::default()
                },
                applies: None,
                takes: Vec::new(),
                work: Work::Approval(Approval::default()),
            },
        };
        if !condition.is_empty() {
            self.note(&mut draft, joined(&path, "if"), Expression::parse(&condition).map(|one| vec![one]));
        }
        if draft.step.link.is_fail_fast && matrix.is_empty() {
            self.wrong(joined(&path, "fail-fast"), "applies only to a step with a `matrix`");
        }
        // A container image is where the step runs, and a stored program is what it runs.
        let (container, image) = match text(&step, "image").to_owned() {
            image if image.trim().starts_with(narun_core::oci::PREFIX) => (Some(image), String::new()),
            image => (None, image),
        };
        let (run, command) = match tree::field(&step, "command") {
            Some(Node::List(_)) => (String::new(), texts(tree::field(&step, "command"))),
            Some(_) if !image.is_empty() => {
                self.wrong(joined(&path, "command"), "expected a list: the arguments of the stored program");
                return None;
            }
            Some(node) => (node.text().unwrap_or_default().to_owned(), Vec::new()),
            None => (String::new(), Vec::new()),
        };
        if !text(&step, "uses").is_empty() {
            return self.uses(&step, &path, draft);
        }
        let asked = ["run", "command", "approve"].map(|name| {
            let node = tree::field(&step, name);
            node.is_some_and(|node| !matches!(node, Node::List(list) if list.is_empty()) && node.text() != Some(""))
        });
        let workspace = match tree::field(&step, "workspace") {
            None => self.workspace.clone(),
            given => self.workspace(given, &joined(&path, "workspace")),
        };
        let deploys = tree::field(&step, "deploy").is_some();
        let tool = self.tool(&mut step, &path, &mut draft);
        match asked {
            _ if let Some(name) = tools::tool_field(&step) => {
                let actions = asked.iter().filter(|is_asked| **is_asked).count();
                if actions > usize::from(tools::is_scripted(&step)) || deploys || !image.is_empty() {
                    self.wrong(&path, format!("combines `{name}` with another action: use a separate step for each"));
                    return None;
                }
            }
            _ if deploys && (asked.contains(&true) || !image.is_empty()) => {
                self.wrong(&path, "combines `deploy` with another action: use a separate step for each");
                return None;
            }
            _ if container.is_some() && (deploys || asked[2] || asked == [false; 3]) => {
                self.wrong(&path, "has a container image, which needs `run` or `command`: its entrypoint is not used");
                return None;
            }
            _ if deploys => {}
            _ if !image.is_empty() && (asked[0] || asked[2]) => {
                let message = "combines `image` with `run` or `approve`: use a separate step for each, or `docker://NAME` \
                               for a container image";
                self.wrong(&path, message);
                return None;
            }
            _ if !image.is_empty() => {}
            [false, false, true] => {
                draft.step.work = Work::Approval(self.approval(&step, &path, &mut draft));
                return Some(draft);
            }
            [true, false, false] | [false, true, false] => {}
            [false, false, false] if tree::field(&step, "checkout").is_some() => {
                if workspace.is_empty() {
                    let message = "a step with `checkout` also needs `run` or `command`: its files are discarded, unless it \
                                   has a `workspace`";
                    self.wrong(&path, message);
                    return None;
                }
            }
            [false, false, false] => {
                self.wrong(
                    &path,
                    "does nothing: expected one of `run`, `command`, `image`, `deploy`, `terraform`, `helm`, \
                     `kubernetes`, `approve` or `uses`",
                );
                return None;
            }
            _ => {
                self.wrong(&path, "has more than one of `run`, `command` and `approve`: use a separate step for each");
                return None;
            }
        }
        self.reject_approval_fields(&step, &path);
        let run = if asked[0] { text(&step, "run").to_owned() } else { run };
        let shell = shell(&step).or(self.shell);
        if shell.is_none() && self.piping_steps.last() != Some(&draft.step.name) {
            let scripts = [run.as_str(), text(&step, "on-cancel"), text(&step, "cleanup")];
            self.piping_steps
                .extend(scripts.into_iter().any(pipelines::hides_failures).then(|| draft.step.name.clone()));
        }
        for (name, script) in
            [("run", run.as_str()), ("on-cancel", text(&step, "on-cancel")), ("cleanup", text(&step, "cleanup"))]
        {
            if let Some((_, rest)) = script.split_once("${{") {
                let inner = rest.split("}}").next().unwrap_or_default().trim();
                let message = format!(
                    "`${{{{ {} }}}}` is not expanded in scripts, because untrusted text could run as code: assign it to a \
                     variable in `env`, and use that",
                    shortened(inner)
                );
                self.wrong(joined(&path, name), message);
            }
        }
        for word in &command {
            self.note(&mut draft, joined(&path, "command"), expression::in_text(word));
        }
        let (env, templates, secrets) = self.environment(&step, &path, &mut draft);
        let checkout = self.checkout(tree::field(&step, "checkout"), &joined(&path, "checkout"), &mut draft);
        let number = |name: &str| match tree::field(&step, name) {
            Some(Node::Whole(number, _)) => u64::try_from(*number).ok(),
            _ => None,
        };
        let timeout = text(&step, "timeout");
        let timeout = narun_core::time::duration(timeout).map_or(0, |limit| limit.as_millis().div_ceil(1_000) as u64);
        let grace = number("stopGraceSeconds").unwrap_or(if tool.is_some() { TOOL_GRACE_SECONDS } else { 10 });
        let stop_signal =
            signal_number(text(&step, "stopSignal")).filter(|signal| *signal != Supervision::default().stop_signal);
        let plan = self.plan(tree::field(&step, "plan"), &joined(&path, "plan"));
        let given = self.applied(steps, text(&step, "apply"), &joined(&path, "apply"), &mut draft);
        let artifacts = self.artifacts(tree::field(&step, "artifacts"), &joined(&path, "artifacts"), &mut draft);
        let cache = self.cache(tree::field(&step, "cache"), &joined(&path, "cache"), &mut draft);
        draft.takes = self.takes(steps, tree::field(&step, "artifacts-from"), &joined(&path, "artifacts-from"));
        let deploy = self.deployment(tree::field(&step, "deploy"), &joined(&path, "deploy"), &mut draft);
        draft.step.link.workspace = workspace;
        let recipe = Recipe {
            workflow: workflow.map(ToString::to_string).unwrap_or_default(),
            step: draft.step.name.clone(),
            run,
            command,
            templates,
            secrets,
            matrix,
            checkout,
            timeout_seconds: timeout,
            grace_seconds: grace,
            stop_signal,
            on_cancel: text(&step, "on-cancel").to_owned(),
            cleanup: text(&step, "cleanup").to_owned(),
            plan,
            given,
            artifacts,
            omits_hidden: false,
            image,
            deploy,
            tool,
            shell: shell.unwrap_or_default(),
            cache,
        };
        if recipe.needs_ci_workflows() {
            self.uses_new("`lfs`");
        }
        let last_scripts = u64::from(!recipe.on_cancel.is_empty()) + u64::from(!recipe.cleanup.is_empty());
        let mut spec: Fields = step.iter().filter(|(name, _)| is_shared(name)).cloned().collect();
        // These fields are in the recipe. An unknown signal is kept so that it is rejected.
        spec.retain(|(name, _)| name != "stopGraceSeconds" && (name != "stopSignal" || stop_signal.is_none()));
        let whole = |number: u64| Node::Whole(i128::from(number), None);
        let word = |text: &str| Node::Text(text.to_owned());
        let given = [
            ("name", word(workflow.map_or("workflow", WorkflowName::as_str))),
            ("tag", word("step")),
            ("runMode", word("job")),
            ("command", word(STEP_PROGRAM)),
            ("args", Node::List(recipe.to_args().into_iter().map(Node::Text).collect())),
            ("env", Node::List(env)),
            ("jobMaxRetries", whole(number("retries").unwrap_or(0))),
            ("jobTimeoutSeconds", whole(if timeout > 0 { timeout + OVERTIME_SECONDS } else { 0 })),
            ("stopGraceSeconds", whole(grace + (last_scripts * LAST_SCRIPT_SECONDS).max(1))),
        ];
        spec.extend(given.map(|(name, node)| (name.to_owned(), node)));
        spec.retain(|(name, _)| name != "image");
        spec.extend(container.map(|image| ("image".to_owned(), Node::Text(image))));
        match ServiceSpec::from_written(Node::Map(spec)) {
            Ok(spec) => draft.step.work = Work::Job { spec: Box::new(spec), recipe: Box::new(recipe) },
            Err(found) => found.iter().for_each(|one| self.wrong(joined(&path, &one.path), one.message.clone())),
        }
        Some(draft)
    }

    /// Reads a step that uses another workflow.
    fn uses(&mut self, step: &Fields, path: &str, mut draft: Draft) -> Option<Draft> {
        const TAKEN: [&str; 8] = ["name", "description", "uses", "with", "needs", "always", "if", "matrix"];
        if let Some((name, _)) = step.iter().find(|(name, _)| !TAKEN.contains(&name.as_str())) {
            self.wrong(joined(path, name), "cannot be combined with `uses`: set it on the steps of that workflow");
        }
        let mut given = BTreeMap::new();
        match tree::field(step, "with") {
            Some(Node::Map(fields)) => {
                for (name, node) in fields {
                    let Some(value) = node.text() else {
                        self.wrong(joined(&joined(path, "with"), &shortened(name)), "expected text");
                        continue;
                    };
                    self.note(&mut draft, joined(&joined(path, "with"), &shortened(name)), expression::in_text(value));
                    given.insert(name.clone(), value.to_owned());
                }
            }
            None => {}
            Some(other) => self.wrong(joined(path, "with"), format!("found {}, expected a map", other.described())),
        }
        draft.step.work = Work::Uses { workflow: text(step, "uses").to_owned(), given };
        Some(draft)
    }

    /// Records the expressions of a field, or their error.
    fn note(&mut self, draft: &mut Draft, path: String, found: Result<Vec<Expression>, String>) {
        if found.iter().flatten().any(Expression::has_call) {
            self.uses_new(FUNCTIONS);
        }
        match found {
            Ok(found) => draft.expressions.extend(found.into_iter().map(|one| (path.clone(), one))),
            Err(message) => self.wrong(path, message),
        }
    }

    /// Returns a step's variables in the form of a specification, the names of the variables with expressions, and the
    /// variables that hold secrets.
    fn environment(
        &mut self,
        step: &Fields,
        path: &str,
        draft: &mut Draft,
    ) -> (Vec<Node>, Vec<String>, BTreeMap<String, String>) {
        let own = self.variables(tree::field(step, "env"), &joined(path, "env"));
        let path_of_secrets = joined(path, "secrets");
        let secrets = match tree::field(step, "secrets") {
            Some(Node::Map(given)) => given.clone(),
            None => Vec::new(),
            Some(other) => {
                let message =
                    format!("found {}, expected a map, as in `secrets: {{PASSWORD: db-password}}`", other.described());
                self.wrong(path_of_secrets, message);
                Vec::new()
            }
        };
        let secrets = secrets.into_iter().map(|(name, secret)| {
            let fields = vec![("name".to_owned(), Node::Text(name.clone())), ("valueFromSecret".to_owned(), secret)];
            (name, Node::Map(fields))
        });
        let mut all: Vec<(String, Node)> = own.into_iter().chain(secrets).collect();
        let common = self.env.iter().filter(|(name, _)| !all.iter().any(|(other, _)| other == name));
        all = common.cloned().collect::<Vec<_>>().into_iter().chain(all).collect();
        let (mut templates, mut hidden) = (Vec::new(), BTreeMap::new());
        for (name, node) in &all {
            let Node::Map(fields) = node else { continue };
            if let Some(secret) = tree::field(fields, "valueFromSecret").and_then(Node::text) {
                hidden.insert(name.clone(), secret.to_owned());
            }
            let value = tree::field(fields, "value").and_then(Node::text).unwrap_or_default();
            let found = expression::in_text(value);
            if found.as_ref().is_ok_and(|found| !found.is_empty()) {
                templates.push(name.clone());
            }
            self.note(draft, joined(&joined(path, "env"), &shortened(name)), found);
        }
        (all.into_iter().map(|(_, node)| node).collect(), templates, hidden)
    }
}

/// The shell that a workflow or a step names.
fn shell(fields: &Fields) -> Option<Shell> {
    tree::field(fields, "shell").map(|shell| if shell.text() == Some("bash") { Shell::Bash } else { Shell::Sh })
}

/// Detects the idioms of other CI tools. Returns the field and a hint.
fn foreign(step: &Fields) -> Option<(&'static str, &'static str)> {
    if text(step, "uses").contains(['/', '@']) {
        return Some((
            "uses",
            "must name another workflow in this cluster, not an action: use `checkout` to fetch a repository, or `run` to run a script",
        ));
    }
    if tree::field(step, "strategy").is_some() {
        return Some(("strategy", "unknown field; put `matrix` and `fail-fast` directly in the step"));
    }
    let directory = text(step, "workingDirectory");
    let is_relative = !directory.is_empty() && !directory.starts_with('/');
    is_relative.then_some((
        "workingDirectory",
        "expected an absolute path on the host: use `cd` in the script to enter a subfolder",
    ))
}

/// Converts plain node names to the form of a specification: `[n1]` becomes `[{name: n1}]`.
fn with_names(nodes: &mut Node) {
    let named = |node: &Node| match node.text() {
        Some(name) => Node::Map(vec![("name".to_owned(), Node::Text(name.to_owned()))]),
        None => node.clone(),
    };
    let written = match &*nodes {
        Node::List(list) => list.iter().map(named).collect(),
        one if one.text().is_some() => vec![named(one)],
        _ => return,
    };
    *nodes = Node::List(written);
}

/// `steps[3]`.
fn at(place: usize) -> String {
    format!("steps[{place}]")
}

fn text<'a>(fields: &'a Fields, name: &str) -> &'a str {
    tree::field(fields, name).and_then(Node::text).unwrap_or_default()
}

pub(super) fn texts(node: Option<&Node>) -> Vec<String> {
    match node {
        Some(Node::List(list)) => list.iter().filter_map(Node::text).map(str::to_owned).collect(),
        _ => Vec::new(),
    }
}

/// Converts a name for use in an environment variable: `node-version` becomes `NODE_VERSION`.
pub fn variable(name: &str) -> String {
    name.chars().map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' }).collect()
}
