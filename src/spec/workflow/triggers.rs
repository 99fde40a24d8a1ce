//! A workflow's triggers: the `on` field of its file. Pure.

use std::collections::BTreeMap;

use serde_json::Value;

use narun_core::ids::ServiceName;

use super::expression::{self, Scope};
use super::fields::{EVENTS, ON, WEBHOOK, of_cron};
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
    /// The inputs of a run that a webhook starts. `None` disables the webhook.
    pub webhook: Option<Given>,
}

impl Triggers {
    /// Whether an event of this type triggers the workflow.
    pub fn wants(&self, kind: &str) -> bool {
        self.events.iter().any(|wanted| kind.starts_with(wanted.trim_end_matches('*')))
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
}

/// A scope that binds one name to a JSON value.
struct Json<'a> {
    name: &'a str,
    value: &'a Value,
}

impl Scope for Json<'_> {
    fn value(&self, name: &[String]) -> Option<String> {
        let (first, rest) = name.split_first()?;
        let step = |value: &'_ Value, name: &String| match value {
            Value::Array(list) => list.get(name.parse::<usize>().ok()?).cloned(),
            value => value.get(name).cloned(),
        };
        let value = rest.iter().try_fold(self.value.clone(), |value, name| step(&value, name));
        match value.filter(|_| first == self.name)? {
            Value::String(text) => Some(text),
            Value::Null => None,
            other => Some(other.to_string()),
        }
    }
}

pub(super) fn read(
    workflow: Option<&ServiceName>,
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
            triggers.of_events = inputs_of(&given, "on.events.inputs", ("event", inputs), mistakes);
        }
        None => {}
        some => triggers.events = types(some, mistakes),
    }
    match tree::field(&fields, "webhook") {
        Some(Node::Flag(true, _)) => triggers.webhook = Some(Given::default()),
        Some(Node::Map(given)) => {
            check::fields(WEBHOOK, given, "on.webhook", mistakes);
            triggers.webhook = Some(inputs_of(given, "on.webhook.inputs", ("body", inputs), mistakes));
        }
        None | Some(Node::Flag(false, _)) => {}
        Some(other) => {
            let message = format!("found {}, expected `true` or a map with `inputs`", other.described());
            mistakes.push(Mistake::new("on.webhook", message));
        }
    }
    // A triggered run has no user to supply missing inputs.
    let is_alone = |given: &Given, input: &&Input| input.default.is_none() && !given.0.contains_key(&input.name);
    let by_itself = [
        ("on.cron", triggers.cron.is_some(), &Given::default()),
        ("on.events", !triggers.events.is_empty(), &triggers.of_events),
        ("on.webhook", triggers.webhook.is_some(), triggers.webhook.as_ref().unwrap_or(&Given::default())),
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

fn cron(workflow: Option<&ServiceName>, node: &Node, mistakes: &mut Vec<Mistake>) -> Option<CronSpec> {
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
    let name = workflow.map_or("workflow", ServiceName::as_str);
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

fn inputs_of(given: &Fields, path: &str, (name, known): (&str, &[Input]), mistakes: &mut Vec<Mistake>) -> Given {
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
                let mut names = found.iter().flat_map(expression::Expression::names);
                let wrong = names.find(|names| names.first().is_none_or(|first| first != name));
                wrong.map(|names| format!("`{}`: only `{name}` is available here", names.join(".")))
            }
            Err(message) => Some(message),
        };
        mistakes.extend(wrong.map(|message| Mistake::new(path, message)));
        filled.insert(input.clone(), text.to_owned());
    }
    Given(filled)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::workflow::Workflow;

    fn parsed(on: &str) -> Result<Triggers, String> {
        let text = format!("name: w\ninputs: {{ref: main}}\non: {on}\nsteps: [{{run: a}}]\n");
        Workflow::parse(&text).map(|workflow| workflow.triggers).map_err(|e| e.to_string())
    }

    #[test]
    fn triggers_are_read() {
        let cron = parsed("{cron: '0 3 * * *'}").unwrap().cron.unwrap();
        assert_eq!(cron.schedule, "0 3 * * *");
        let cron =
            parsed("{cron: {schedule: 0 3 * * *, timezone: Europe/Berlin, catchUp: none}}").unwrap().cron.unwrap();
        assert_eq!((cron.timezone.name(), cron.policy.catch_up), ("Europe/Berlin", crate::CatchUp::None));
        assert_eq!(parsed("{events: [node-down, job]}").unwrap().events, ["node-down", "job"]);
        let triggers = parsed("{webhook: {inputs: {ref: 'refs/${{ body.push.0.ref }}'}}}").unwrap();
        let filled = triggers.webhook.unwrap().filled("body", &json!({"push": [{"ref": "v1"}]})).unwrap();
        assert_eq!(filled["ref"], "refs/v1");
        assert_eq!(parsed("manual").unwrap(), Triggers::default());
        for (on, told) in [
            ("{cron: 61 * * * *}", "`on.cron`"),
            ("{cron: {schedule: 0 3 * * *, when: later}}", "`on.cron.when`: unknown field"),
            ("{webhook: {inputs: {rev: a}}}", "did you mean `ref`?"),
            ("{webhook: {inputs: {ref: '${{ event.a }}'}}}", "only `body` is available here"),
            ("{push: main}", "`on.push`: unknown field"),
            ("[cron]", "expected a map"),
        ] {
            let mistakes = parsed(on).unwrap_err();
            assert!(mistakes.contains(told), "{on}: {mistakes}");
        }
        let text = "name: w\ninputs: {ref: {}}\non: {cron: 0 3 * * *}\nsteps: [{run: a}]\n";
        assert!(Workflow::parse(text).unwrap_err().to_string().contains("this trigger does not set the input `ref`"));
    }
}
