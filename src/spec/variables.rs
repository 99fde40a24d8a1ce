//! Reads `env` for every kind of file, and `envFile`. Pure.
//!
//! Users write `env` as a map, or as a list of `NAME=value` or of `{name, value}`. Only the last form is validated and
//! stored, so the others are converted first. `envFile` is never stored: a client merges its values into `env`.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::joined;
use crate::fields::{ENV_MAX, STRING_LEN_MAX};
use crate::mistake::Mistake;
use crate::tree::{self, Fields, Node, shortened};
use crate::{dotenv, words};

/// Maximum number of files in `envFile`. Frameworks layer up to four.
const FILES_MAX: usize = 16;

/// The error for an `envFile` that no client has resolved.
pub(crate) const UNRESOLVED: &str =
    "names a file on the client, which a node cannot read; use the `narun` command, or put the variables in `env`";

/// The error for a variable whose value YAML has discarded.
pub(crate) const NOTHING: &str = "found nothing: put the value in quotes (use `\"\"` for an empty value)";

/// Gives each `NAME:` in the maps of variables an empty value, and returns those names. `text` is the source of `top`.
///
/// YAML also finds no value in `NAME: #ff0000` and `NAME: &secret`. Those stay as they are, for [`read`] to refuse.
pub(crate) fn fill_empty(top: &mut Fields, text: &str) -> Vec<String> {
    let (discarded, mut filled) = (with_discarded_value(text), Vec::new());
    let mut fill = |env: &mut Node| {
        let Node::Map(given) = env else { return };
        for (name, value) in given.iter_mut().filter(|(name, it)| *it == Node::Null && !discarded.contains(&**name)) {
            *value = Node::Text(String::new());
            filled.push(name.clone());
        }
    };
    for (name, node) in top {
        let members: Vec<&mut Node> = match (name.as_str(), node) {
            ("env" | "environment", env) => {
                fill(env);
                continue;
            }
            ("services", Node::Map(parts)) => parts.iter_mut().map(|(_, part)| part).collect(),
            ("steps", Node::List(steps)) => steps.iter_mut().collect(),
            _ => continue,
        };
        for member in members {
            let Node::Map(fields) = member else { continue };
            fields.iter_mut().filter(|(name, _)| name == "env").for_each(|(_, env)| fill(env));
        }
    }
    filled
}

/// The keys in `text` whose value starts with `#` or `&`. A `#` before a space starts an intended comment.
fn with_discarded_value(text: &str) -> BTreeSet<&str> {
    let signs = text.match_indices(['#', '&']).map(|(at, _)| (&text[..at], &text[at + 1..]));
    let values = signs.filter(|(before, after)| before.ends_with([' ', '\t']) && after.starts_with(|c| c > ' '));
    let keys = values.filter_map(|(before, _)| before.trim_end_matches([' ', '\t']).strip_suffix(':'));
    let words = keys.filter_map(|key| key.trim_end().rsplit(|c: char| c.is_whitespace() || "{,".contains(c)).next());
    words.map(|word| word.trim_matches(['"', '\''])).collect()
}

/// The warning for a name that [`fill_empty`] has returned. A template with an unset variable leaves such a line.
pub(crate) fn empty_warning(name: &str) -> String {
    format!("`{}` in `env` has no value, so the variable is empty; write `\"\"` if that is intended", shortened(name))
}

/// Converts any form of the `env` at `path` to entries of `{name, value}` and `{name, valueFromSecret}`, which the
/// field table validates.
pub(crate) fn read(env: &Node, path: &str, mistakes: &mut Vec<Mistake>) -> Vec<Node> {
    match env {
        Node::Null => Vec::new(),
        Node::Map(given) => {
            let (nothing, given): (Vec<_>, Vec<_>) = given.iter().partition(|(_, value)| *value == Node::Null);
            mistakes.extend(nothing.iter().map(|(name, _)| Mistake::new(joined(path, &shortened(name)), NOTHING)));
            given.iter().map(|(name, value)| entry(name, value)).collect()
        }
        Node::List(list) => list.iter().map(of_list).collect(),
        other => {
            let forms = "`env: {A: b}`, `env: [A=b]` or `env: [{name: A, value: b}]`";
            mistakes.push(Mistake::new(
                path,
                format!("found {}, expected a map or a list, as in {forms}", other.described()),
            ));
            Vec::new()
        }
    }
}

/// The long form of one entry of the list form.
fn of_list(node: &Node) -> Node {
    match node.text().and_then(|text| text.split_once('=')) {
        Some((name, value)) => entry(name, &Node::Text(value.to_owned())),
        None => node.clone(),
    }
}

/// The long form of one entry of the map form.
fn entry(name: &str, value: &Node) -> Node {
    let (key, value) = match value {
        Node::Map(given)
            if let [(key, secret)] = &given[..]
                && key == "secret" =>
        {
            ("valueFromSecret", secret)
        }
        value => ("value", value),
    };
    Node::Map(vec![("name".to_owned(), Node::Text(name.to_owned())), (key.to_owned(), value.clone())])
}

/// The name in an entry of the long form.
pub(crate) fn name_of(entry: &Node) -> Option<&str> {
    let Node::Map(given) = entry else { return None };
    tree::field(given, "name")?.text()
}

/// Converts `env` in place. If it was a map, returns its names for [`by_name`].
pub(crate) fn convert(top: &mut Fields, mistakes: &mut Vec<Mistake>) -> Vec<String> {
    let Some((_, env)) = top.iter_mut().find(|(name, _)| name == "env") else { return Vec::new() };
    let entries = read(env, "env", mistakes);
    let names = entries.iter().filter_map(name_of).filter(|_| env.fields().is_some()).map(str::to_owned).collect();
    *env = Node::List(entries);
    names
}

/// Rewrites the path of an error in the map form: `env[2].value` becomes `env.PORT`.
pub(crate) fn by_name(mistake: Mistake, names: &[String]) -> Mistake {
    let position = mistake.path.strip_prefix("env[").and_then(|rest| rest.split_once(']')?.0.parse::<usize>().ok());
    match position.and_then(|position| names.get(position)) {
        Some(name) => Mistake { path: joined("env", &shortened(name)), ..mistake },
        None => mistake,
    }
}

/// Returns the text of a file by its path in `envFile`, or why it cannot be read.
type Read<'a> = &'a dyn Fn(&str) -> Result<String, String>;

/// Resolves `envFile` in one or more specifications, and collects the warnings for all of them.
pub struct EnvFiles<'a> {
    read: Read<'a>,
    /// The merged variables that look like secrets, by file.
    exposed: BTreeMap<String, BTreeSet<String>>,
    /// The warnings about `env` itself.
    pub(crate) notes: BTreeSet<String>,
}

impl<'a> EnvFiles<'a> {
    /// `read` returns the text of a file by its path as written, or why it cannot be read.
    pub fn new(read: Read<'a>) -> Self {
        Self { read, exposed: BTreeMap::new(), notes: BTreeSet::new() }
    }

    /// The warnings about `env`, and one for each file that has put passwords into a specification.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let exposed = self.exposed.iter().map(|(path, names)| {
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            format!(
                "the values of `{}` from `{path}` look like secrets, but become part of the specification, which is not \
                 encrypted\nhint: run `narun secret import {path} {}`, and refer to each secret in `env`, as in \
                 `{first}: {{secret: {first}}}`; if the file is in a deployed folder, add it to `.narunignore`",
                names.join("`, `"),
                names.join(" "),
                first = names[0],
            )
        });
        self.notes.iter().cloned().chain(exposed)
    }

    /// Like [`fill_empty`], with a warning for each name.
    pub(crate) fn fill_empty(&mut self, top: &mut Fields, text: &str) {
        self.notes.extend(fill_empty(top, text).iter().map(|name| empty_warning(name)));
    }

    /// Removes `envFile` from `top`, and appends its variables to `env`. A later file overrides an earlier one, and
    /// `env` overrides all of them.
    pub(crate) fn resolve(&mut self, top: &mut Fields) -> Vec<Mistake> {
        let Some(position) = top.iter().position(|(name, _)| name == "envFile") else { return Vec::new() };
        let (_, given) = top.remove(position);
        if top.iter().any(|(name, _)| name == "envFile") {
            top.retain(|(name, _)| name != "envFile");
            return vec![Mistake::new("envFile", "given twice")];
        }
        let mut errors = Vec::new();
        let mut variables = BTreeMap::new();
        for path in paths(&given).unwrap_or_else(|error| {
            errors.push(error);
            Vec::new()
        }) {
            match self.variables(path) {
                Ok(found) => variables.extend(found.into_iter().map(|(name, value)| (name, (value, path)))),
                Err(found) => errors.extend(found.into_iter().map(|error| format!("`{path}`: {error}"))),
            }
        }
        // Validation reports the mistakes in `env`.
        if let Some(own) = tree::field(top, "env").map(|env| read(env, "env", &mut Vec::new())) {
            own.iter().filter_map(name_of).for_each(|name| drop(variables.remove(name)));
        } else {
            top.retain(|(name, node)| name != "env" || *node != Node::Null);
        }
        if tree::field(top, "env").is_none() {
            top.push(("env".to_owned(), Node::List(Vec::new())));
        }
        let env = top.iter_mut().find(|(name, _)| name == "env").map(|(_, env)| env).expect("it was added");
        for (name, (value, path)) in variables {
            if dotenv::looks_secret(&name, &value) {
                self.exposed.entry(path.to_owned()).or_default().insert(name.clone());
            }
            match env {
                Node::Map(given) => given.push((name, Node::Text(value))),
                Node::List(list) => list.push(entry(&name, &Node::Text(value))),
                // Validation reports the type.
                _ => {}
            }
        }
        errors.into_iter().map(|error| Mistake::new("envFile", error)).collect()
    }

    /// The variables of one file. They are validated here, because later errors would quote their values.
    pub(crate) fn variables(&self, path: &str) -> Result<Vec<(String, String)>, Vec<String>> {
        let text = (self.read)(path).map_err(|cause| vec![format!("cannot read the file: {cause}")])?;
        let variables =
            dotenv::parse(&text).map_err(|mistakes| mistakes.iter().map(ToString::to_string).collect::<Vec<_>>())?;
        if variables.len() > ENV_MAX {
            return Err(vec![format!("found {} variables, expected at most {ENV_MAX}", variables.len())]);
        }
        let error = |(name, value): &(String, String)| match name.len() + 1 + value.len() > STRING_LEN_MAX {
            true => Some(format!("`{}` is longer than {STRING_LEN_MAX} bytes", shortened(name))),
            false => (words::VARIABLE.check)(name).err(),
        };
        let errors: Vec<String> = variables.iter().filter_map(error).collect();
        if errors.is_empty() { Ok(variables) } else { Err(errors) }
    }
}

/// The paths in the value of `envFile`.
fn paths(given: &Node) -> Result<Vec<&str>, String> {
    let nodes = match given {
        Node::Null => &[],
        Node::List(list) => &list[..],
        one => std::slice::from_ref(one),
    };
    if nodes.len() > FILES_MAX {
        return Err(format!("found {} files, expected at most {FILES_MAX}", nodes.len()));
    }
    let wrong = |node: &Node| format!("found {}, expected a path or a list of paths", node.described());
    nodes.iter().map(|node| node.text().filter(|path| !path.is_empty()).ok_or_else(|| wrong(node))).collect()
}
