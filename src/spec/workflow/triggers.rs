//! A workflow's triggers: the `on` field of its file. Pure.

pub mod delivery;
pub mod status;

mod filter;
mod webhook;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde_json::Value;

use narun_core::ids::WorkflowName;

pub use webhook::{NoRun, Webhook};

use super::expression::{self, Expression, Scope};
use super::fields::{EVENTS, ON, of_cron};
use super::file::{in_our_spelling, texts};
use super::{Input, STEP_PROGRAM, nearest};
use crate::check::{self, joined};
use crate::mistake::Mistake;
use crate::tree::{self, Fields, Node, shortened};
use crate::{CronSpec, RunMode, ServiceSpec};

/// What starts a workflow automatically.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Triggers {
    /// A schedule, with the policies of cron specs.
    pub cron: Option<CronSpec>,
    /// Event types or their prefixes.
    pub events: Vec<String>,
    /// The inputs of a run that an event starts.
    pub of_events: Given,
    /// `None` if the workflow accepts no webhooks.
    pub webhook: Option<Webhook>,
}

impl Triggers {
    /// Whether an event of this type triggers the workflow.
    pub fn wants(&self, kind: &str) -> bool {
        self.events.iter().any(|wanted| kind.starts_with(wanted.trim_end_matches('*')))
    }

    /// The expressions in the inputs of all triggers.
    pub fn expressions(&self) -> Vec<Expression> {
        let of_webhook = self.webhook.iter().flat_map(|webhook| webhook.inputs.expressions());
        self.of_events.expressions().chain(of_webhook).collect()
    }
}

/// Input values, which may contain expressions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Given(BTreeMap<String, String>);

impl Given {
    /// Evaluates the inputs, with `name` bound to `value`.
    pub fn filled(&self, name: &str, value: &Value) -> Result<BTreeMap<String, String>, String> {
        let scope = Json { name, value };
        let filled = |(input, text): (&String, &String)| Ok((input.clone(), expression::filled(text, &scope)?));
        self.0.iter().map(filled).collect()
    }

    fn expressions(&self) -> impl Iterator<Item = Expression> {
        self.0.values().flat_map(|text| expression::in_text(text)).flatten()
    }
}

/// A scope that binds one name to a JSON value.
struct Json<'a> {
    name: &'a str,
    value: &'a Value,
}

impl Scope for Json<'_> {
    fn value(&self, name: &[String]) -> Option<String> {
        let (first, rest) = name.split_first()?;
        let value = rest.iter().try_fold(self.value, |value, name| match value {
            Value::Array(list) => list.get(name.parse::<usize>().ok()?),
            value => value.get(name),
        });
        match value.filter(|_| first == self.name)? {
            Value::String(text) => Some(text.clone()),
            Value::Null => None,
            other => Some(other.to_string()),
        }
    }
}

pub(super) fn read(
    workflow: Option<&WorkflowName>,
    given: Option<&Node>,
    inputs: &[Input],
    mistakes: &mut Vec<Mistake>,
) -> Triggers {
    let mut triggers = Triggers::default();
    let mut fields = match given {
        None => return triggers,
        Some(Node::Map(fields)) => fields.clone(),
        Some(node) if node.text() == Some("manual") => return triggers,
        Some(other) => {
            let message = format!("found {}, expected a map, as in `on: {{cron: 0 3 * * *}}`", other.described());
            mistakes.push(Mistake::new("on", message));
            return triggers;
        }
    };
    in_our_spelling(ON, &mut fields);
    check::fields(ON, &fields, "on", mistakes);
    if let Some(node) = tree::field(&fields, "cron") {
        triggers.cron = cron(workflow, node, mistakes);
    }
    match tree::field(&fields, "events") {
        Some(Node::Map(given)) => {
            let mut given = given.clone();
            in_our_spelling(EVENTS, &mut given);
            check::fields(EVENTS, &given, "on.events", mistakes);
            triggers.events = types(tree::field(&given, "types"), mistakes);
            triggers.of_events = inputs_of(&given, "on.events.inputs", (&["event"], inputs), mistakes);
        }
        None => {}
        some => triggers.events = types(some, mistakes),
    }
    match tree::field(&fields, "webhook") {
        Some(Node::Flag(true, _)) => triggers.webhook = Some(Webhook::default()),
        Some(Node::Map(given)) => triggers.webhook = Some(webhook::read(given, inputs, mistakes)),
        None | Some(Node::Flag(false, _)) => {}
        Some(other) => {
            let message = format!("found {}, expected `true` or a map", other.described());
            mistakes.push(Mistake::new("on.webhook", message));
        }
    }
    // A triggered run has no user to supply missing inputs.
    let is_alone = |given: &Given, input: &&Input| input.default.is_none() && !given.0.contains_key(&input.name);
    let none = Given::default();
    let by_itself = [
        ("on.cron", triggers.cron.is_some(), &none),
        ("on.events", !triggers.events.is_empty(), &triggers.of_events),
        ("on.webhook", triggers.webhook.is_some(), triggers.webhook.as_ref().map_or(&none, |webhook| &webhook.inputs)),
    ]
    .map(|(path, is_set, given)| {
        let missing = inputs.iter().find(|input| is_set && is_alone(given, input));
        missing.map(|input| {
            Mistake::new(path, format!("this trigger does not set the input `{}`: add a default", input.name))
        })
    });
    mistakes.extend(by_itself.into_iter().flatten());
    triggers
}

fn types(node: Option<&Node>, mistakes: &mut Vec<Mistake>) -> Vec<String> {
    let types = match node {
        Some(Node::List(_)) => texts(node),
        Some(node) => node.text().map(str::to_owned).into_iter().collect(),
        None => Vec::new(),
    };
    if types.is_empty() || types.iter().any(|kind| kind.trim().is_empty()) {
        mistakes.push(Mistake::new("on.events", "must name an event type; `narun events --help` lists them"));
    }
    types
}

fn cron(workflow: Option<&WorkflowName>, node: &Node, mistakes: &mut Vec<Mistake>) -> Option<CronSpec> {
    let mut given: Fields = match node {
        Node::Map(given) => given.clone(),
        node => match node.text() {
            Some(text) => vec![("cronSchedule".to_owned(), Node::Text(text.to_owned()))],
            None => {
                let message = format!("found {}, expected an expression such as `0 3 * * *`", node.described());
                mistakes.push(Mistake::new("on.cron", message));
                return None;
            }
        },
    };
    let table = of_cron();
    for (name, _) in given.iter_mut().filter(|(name, _)| name == "schedule") {
        "cronSchedule".clone_into(name);
    }
    in_our_spelling(&table, &mut given);
    let before = mistakes.len();
    check::fields(&table, &given, "on.cron", mistakes);
    for mistake in &mut mistakes[before..] {
        mistake.path = mistake.path.replace("on.cron.cronSchedule", "on.cron");
    }
    if mistakes.len() > before {
        return None;
    }
    let word = |text: &str| Node::Text(text.to_owned());
    let name = workflow.map_or("workflow", WorkflowName::as_str);
    // Complete the specification, so that all rules for schedules apply here too.
    let rest = [("name", name), ("tag", "workflow"), ("runMode", "cron"), ("command", STEP_PROGRAM)];
    given.extend(rest.map(|(name, text)| (name.to_owned(), word(text))));
    match ServiceSpec::from_written(Node::Map(given)) {
        Ok(ServiceSpec { mode: RunMode::Cron(cron), .. }) => Some(cron),
        Ok(_) => None,
        Err(found) => {
            let path = |path: &str| if path == "cronSchedule" { "on.cron".to_owned() } else { joined("on.cron", path) };
            mistakes.extend(found.iter().map(|mistake| Mistake::new(path(&mistake.path), mistake.message.clone())));
            None
        }
    }
}

fn inputs_of(given: &Fields, path: &str, (roots, known): (&[&str], &[Input]), mistakes: &mut Vec<Mistake>) -> Given {
    let inputs = match tree::field(given, "inputs") {
        Some(Node::Map(inputs)) => inputs,
        None => return Given::default(),
        Some(other) => {
            mistakes.push(Mistake::new(path, format!("found {}, expected a map of inputs", other.described())));
            return Given::default();
        }
    };
    let mut filled = BTreeMap::new();
    for (input, node) in inputs {
        let path = joined(path, &shortened(input));
        let Some(text) = node.text() else {
            mistakes.push(Mistake::new(path, format!("found {}, expected text", node.described())));
            continue;
        };
        if !known.iter().any(|known| known.name == *input) {
            let near = nearest(input, known.iter().map(|known| known.name.as_str()));
            let hint = near.map(|near| format!("; did you mean `{near}`?")).unwrap_or_default();
            mistakes.push(Mistake::new(&path, format!("the workflow has no such input{hint}")));
        }
        let wrong = match expression::in_text(text) {
            Ok(found) => {
                let mut names = found.iter().flat_map(Expression::names);
                let wrong = names.find(|names| names.first().is_none_or(|first| !roots.contains(&first.as_str())));
                let verb = if roots.len() == 1 { "is" } else { "are" };
                wrong.map(|names| {
                    format!("`{}`: only `{}` {verb} available here", names.join("."), roots.join("` and `"))
                })
            }
            Err(message) => Some(message),
        };
        mistakes.extend(wrong.map(|message| Mistake::new(path, message)));
        filled.insert(input.clone(), text.to_owned());
    }
    Given(filled)
}
