//! The field `on.webhook`, and what it makes of a delivery. Pure.

use std::collections::BTreeMap;

use narun_core::ids::SecretName;

use super::delivery::{Commit, Delivery, PULL_REQUEST, PUSH};
use super::filter::{Filter, Patterns};
use super::status::{Dialect, StatusTarget, path_of};
use super::{Given, Json, inputs_of};
use crate::check::{self, joined};
use crate::fields::Absent::{Empty, Flag as Otherwise, Refused, Unlike};
use crate::fields::Shape::{Flag, Map, Own, Text, TextOrList};
use crate::fields::{Field, Shape, field};
use crate::mistake::Mistake;
use crate::tree::{self, Fields, Node, shortened};
use crate::words;
use crate::workflow::Input;
use crate::workflow::expression::{self, Expression, Scope};
use crate::workflow::fields::GIVEN_SCHEMA;

const PATH: &str = "on.webhook";

/// Maximum number of entries of a filter. Each changed file of a push is compared with all of them.
const PATTERNS_MAX: usize = 100;

const PATTERNS: Shape = TextOrList(&Text(&words::PATH), PATTERNS_MAX);

const WEBHOOK: &[Field] = &[
    field("inputs", Own(GIVEN_SCHEMA), Empty, "input values, whose expressions may use `body` and `commit`"),
    field("secret", Text(&words::SECRET), Unlike, "the secret with which deliveries are signed"),
    field("events", PATTERNS, Unlike, "the forge's events; default: `push`"),
    field("branches", PATTERNS, Unlike, "patterns of branches"),
    field("tags", PATTERNS, Unlike, "patterns of tags"),
    field("paths", PATTERNS, Unlike, "patterns of the files that a push must change"),
    field("forks", Flag, Otherwise(false), "whether pull requests from other repositories start runs"),
    field("status", Map(STATUS), Unlike, "where runs report their state as the status of their commit"),
];

const STATUS: &[Field] = &[
    field("url", Text(&words::PATH), Refused, "the repository's URL in the forge's API"),
    field("secret", Text(&words::SECRET), Refused, "the secret with an access token for that API"),
    field("context", Text(&words::PATH), Unlike, "the name of the status; default: `narun/` and the workflow's name"),
    field("link", Text(&words::PATH), Unlike, "the URL of the web UI, for a link from the status to the run"),
];

/// The fields of `commit` in expressions.
const OF_COMMIT: [&str; 6] = ["sha", "ref", "branch", "tag", "message", "author"];

/// A workflow's webhook.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Webhook {
    pub inputs: Given,
    /// The secret with which every delivery must be signed.
    pub secret: Option<SecretName>,
    pub status: Option<StatusTarget>,
    /// `None` if the webhook only maps `body` to inputs. It then accepts all events.
    filter: Option<Filter>,
}

/// Why a delivery starts no run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NoRun {
    /// The workflow does not want the delivery, for this reason.
    Unwanted(String),
    /// The delivery lacks the value of a required input.
    Incomplete(String),
}

impl Webhook {
    /// Whether the webhook has anything that versions before 0.13 reject.
    pub fn is_for_forges(&self) -> bool {
        self.filter.is_some()
    }

    /// The secrets that a node reads for the webhook.
    pub fn secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.secret.iter().chain(self.status.as_ref().map(|status| &status.secret))
    }

    /// The inputs of the run that a delivery starts. An input whose value the delivery lacks is left to its default.
    /// With `follows_0_12`, the value is empty instead, in a webhook that 0.12.1 accepts.
    pub fn inputs_for(
        &self,
        delivery: &Delivery,
        known: &[Input],
        follows_0_12: bool,
    ) -> Result<BTreeMap<String, String>, NoRun> {
        if delivery.event == "ping" {
            return Err(NoRun::Unwanted("the delivery only tests the webhook".to_owned()));
        }
        self.filter.iter().try_for_each(|filter| filter.check(delivery)).map_err(NoRun::Unwanted)?;
        let mut inputs = BTreeMap::new();
        for (input, text) in &self.inputs.0 {
            let expressions = expression::in_text(text).map_err(NoRun::Incomplete)?;
            let is_required = known.iter().any(|known| known.name == *input && known.default.is_none());
            let missing = expressions.iter().find_map(|expression| absent(expression, delivery));
            match missing.filter(|_| !follows_0_12 || self.is_for_forges()) {
                None => {
                    inputs.insert(input.clone(), expression::filled(text, delivery).map_err(NoRun::Incomplete)?);
                }
                Some(name) if is_required => {
                    let name = name.join(".");
                    return Err(NoRun::Incomplete(format!(
                        "the input `{input}` needs `{name}`, which the request lacks"
                    )));
                }
                Some(_) => {}
            }
        }
        Ok(inputs)
    }
}

/// The name for whose value an expression stands, if the delivery has no such value.
fn absent<'a>(expression: &'a Expression, delivery: &Delivery) -> Option<&'a [String]> {
    match expression {
        Expression::Name(name) => delivery.value(name).is_none().then_some(name.as_slice()),
        Expression::Or(all) if !expression.is_true(delivery) => absent(all.last()?, delivery),
        _ => None,
    }
}

impl Scope for Delivery {
    fn value(&self, name: &[String]) -> Option<String> {
        match name {
            [first, field] if first == "commit" => {
                if let Some(tag) = self.released_tag() {
                    let prefix = [("tag", ""), ("ref", "refs/tags/")].into_iter().find(|(name, _)| name == field);
                    return prefix.map(|(_, prefix)| format!("{prefix}{tag}"));
                }
                let Commit { sha, reference, message, author } = self.commit.as_ref()?;
                let value = match field.as_str() {
                    "sha" => sha.as_str(),
                    "ref" => reference,
                    // No branch has a colon in its name.
                    "branch" if self.event == PULL_REQUEST && self.is_from_fork() => {
                        return Some(format!("fork:{}", reference.split('/').nth(2)?));
                    }
                    "branch" => reference.strip_prefix("refs/heads/")?,
                    "tag" => reference.strip_prefix("refs/tags/")?,
                    "message" => message,
                    "author" => author,
                    _ => return None,
                };
                Some(value.to_owned())
            }
            _ => Json { name: "body", value: &self.body }.value(name),
        }
    }
}

pub(super) fn read(given: &Fields, known: &[Input], mistakes: &mut Vec<Mistake>) -> Webhook {
    check::fields(WEBHOOK, given, PATH, mistakes);
    let inputs = inputs_of(given, "on.webhook.inputs", (&["body", "commit"], known), mistakes);
    let expressions: Vec<Expression> = inputs.expressions().collect();
    let mut of_commit = expressions.iter().flat_map(Expression::names).filter(|name| name[0] == "commit").peekable();
    let is_for_forges = of_commit.peek().is_some() || given.iter().any(|(name, _)| name != "inputs");
    if let Some(name) = of_commit.find(|name| !matches!(name, [_, field] if OF_COMMIT.contains(&field.as_str()))) {
        let message = format!("`{}`: `commit` has `{}`", shortened(&name.join(".")), OF_COMMIT.join("`, `"));
        mistakes.push(Mistake::new("on.webhook.inputs", message));
    }
    let secret = secret_of(given, PATH, mistakes);
    let status = match tree::field(given, "status") {
        Some(Node::Map(status)) => status_of(status, mistakes),
        _ => None,
    };
    if status.is_some() && tree::field(given, "secret").is_none() {
        let message = "requires `on.webhook.secret`, so that only the forge can name the commit";
        mistakes.push(Mistake::new("on.webhook.status", message));
    }
    Webhook { inputs, secret, status, filter: is_for_forges.then(|| filter_of(given, mistakes)) }
}

fn secret_of(given: &Fields, path: &str, mistakes: &mut Vec<Mistake>) -> Option<SecretName> {
    // An empty value must not turn the signature off.
    let (_, node) = given.iter().find(|(name, _)| name == "secret")?;
    if *node == Node::Null || node.text() == Some("") {
        mistakes.push(Mistake::new(joined(path, "secret"), "found nothing, expected the name of a secret"));
    }
    SecretName::new(node.text()?).ok()
}

fn status_of(given: &Fields, mistakes: &mut Vec<Mistake>) -> Option<StatusTarget> {
    let text = |name| tree::field(given, name).and_then(Node::text);
    let url_of = |name| text(name).map(|url| url.trim_end_matches('/').to_owned());
    let (url, link, secret) = (url_of("url")?, url_of("link"), secret_of(given, "on.webhook.status", mistakes));
    let wrong_link = link.as_deref().and_then(|link| path_of(link).err());
    mistakes.extend(wrong_link.map(|message| Mistake::new("on.webhook.status.link", message)));
    let dialect = Dialect::of(&url).map_err(|message| mistakes.push(Mistake::new("on.webhook.status.url", message)));
    Some(StatusTarget {
        secret: secret?,
        url,
        dialect: dialect.ok()?,
        context: text("context").map(str::to_owned),
        link,
    })
}

fn filter_of(given: &Fields, mistakes: &mut Vec<Mistake>) -> Filter {
    let mut wrong = |name: &str, message: String| mistakes.push(Mistake::new(joined(PATH, name), message));
    let [mut events, branches, tags, paths] = ["events", "branches", "tags", "paths"].map(|name| {
        let nodes = match given.iter().find(|(field, _)| field == name) {
            None => return Vec::new(),
            Some((_, Node::List(list))) => list.as_slice(),
            Some((_, node)) => std::slice::from_ref(node),
        };
        // An empty filter would accept everything.
        if nodes.is_empty() || nodes.contains(&Node::Null) {
            wrong(name, "found nothing; a pattern that starts with `*` or `!` must be quoted".to_owned());
        }
        nodes.iter().filter_map(Node::text).map(str::to_owned).collect::<Vec<_>>()
    });
    for event in &mut events {
        *event = event.replace("merge_request", PULL_REQUEST);
        if event == "tag" || event == "tag_push" {
            wrong("events", "a new tag is a `push`; select it with `tags`".to_owned());
        } else if !event.chars().all(|c| c.is_ascii_lowercase() || c == '_' || c == '.') {
            wrong(
                "events",
                format!("found `{}`, expected an event such as `push` or `pull_request`", shortened(event)),
            );
        }
    }
    if events.is_empty() {
        events.push(PUSH.to_owned());
    }
    let [branches, tags, paths] = [("branches", branches), ("tags", tags), ("paths", paths)].map(|(name, texts)| {
        if name != "paths" && texts.iter().any(|text| text.trim_start_matches('!').starts_with("refs/")) {
            wrong(name, "expected names without `refs/heads/` and `refs/tags/`".to_owned());
        }
        Patterns::parse(&texts).map_err(|message| wrong(name, message)).unwrap_or_default()
    });
    Filter { events, branches, tags, paths, forks: matches!(tree::field(given, "forks"), Some(Node::Flag(true, _))) }
}
