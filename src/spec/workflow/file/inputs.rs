//! The inputs of a workflow file. Pure.

use super::{Reader, in_our_spelling, texts, variable};
use crate::check::{self, joined};
use crate::tree::{self, Node, shortened};
use crate::workflow::fields::INPUT;
use crate::workflow::{Input, Kind};

impl Reader {
    pub(super) fn read_inputs(&mut self, given: Option<&Node>) -> Vec<Input> {
        let given = match given {
            None => return Vec::new(),
            Some(Node::Map(given)) => given,
            Some(other) => {
                self.wrong(
                    "inputs",
                    format!("found {}, expected a map, as in `inputs: {{version: v1}}`", other.described()),
                );
                return Vec::new();
            }
        };
        let mut inputs: Vec<Input> = Vec::new();
        for (name, node) in given {
            let path = joined("inputs", &shortened(name));
            if let Err(message) = variable_name(name) {
                self.wrong(&path, message);
            } else if inputs.iter().any(|input| variable(&input.name) == variable(name)) {
                self.wrong(&path, "given twice; variable names ignore letter case and dashes");
            }
            let mut input = Input {
                name: name.clone(),
                kind: Kind::Text,
                default: None,
                is_optional: false,
                options: Vec::new(),
                description: String::new(),
            };
            match node {
                Node::Map(fields) => {
                    let mut fields = fields.clone();
                    in_our_spelling(INPUT, &mut fields);
                    let types = [
                        ("string", "text"),
                        ("boolean", "flag"),
                        ("bool", "flag"),
                        ("integer", "number"),
                        ("choice", "text"),
                    ];
                    for (_, node) in fields.iter_mut().filter(|(name, _)| name == "type") {
                        let ours = types.iter().find(|(theirs, _)| node.text() == Some(*theirs));
                        if let Some((_, ours)) = ours {
                            *node = Node::Text((*ours).to_owned());
                        }
                    }
                    let may_be_omitted = matches!(tree::field(&fields, "required"), Some(Node::Flag(false, _)));
                    fields.retain(|(name, node)| !(name == "required" && matches!(node, Node::Flag(..))));
                    check::fields(INPUT, &fields, &path, &mut self.mistakes);
                    let text = |name: &str| tree::field(&fields, name).and_then(Node::text).map(str::to_owned);
                    input.kind = match text("type").as_deref() {
                        Some("number") => Kind::Number,
                        Some("flag") => Kind::Flag,
                        _ => Kind::Text,
                    };
                    input.is_optional = may_be_omitted && text("default").is_none();
                    input.default = text("default").or_else(|| may_be_omitted.then(String::new));
                    input.description = text("description").unwrap_or_default();
                    input.options = texts(tree::field(&fields, "options"));
                }
                Node::Null => {}
                Node::List(_) => {
                    self.wrong(&path, "found a list, expected a default or a map with `type` and `default`");
                }
                Node::Flag(..) => (input.kind, input.default) = (Kind::Flag, node.text().map(str::to_owned)),
                Node::Whole(..) | Node::Fraction(..) => {
                    (input.kind, input.default) = (Kind::Number, node.text().map(str::to_owned));
                }
                Node::Text(text) if ["yes", "no", "on", "off"].contains(&text.to_lowercase().as_str()) => {
                    let message = format!(
                        "`{text}` is a string, which counts as true: write `true`, `false` or `{{default: {text}}}`"
                    );
                    self.wrong(&path, message);
                }
                Node::Text(text) => input.default = Some(text.clone()),
            }
            if let Some(Err(message)) = input.default.as_ref().map(|value| input.read(value)) {
                self.wrong(joined(&path, "default"), message);
            }
            inputs.push(input);
        }
        inputs
    }
}

/// Validates a name that programs see as an environment variable.
pub(super) fn variable_name(name: &str) -> Result<(), String> {
    let is_good = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.len() <= 64
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-');
    let message = || {
        format!(
            "invalid name `{}`: expected a letter first, and at most 64 letters, digits, `_` and `-`",
            shortened(name)
        )
    };
    if is_good { Ok(()) } else { Err(message()) }
}
