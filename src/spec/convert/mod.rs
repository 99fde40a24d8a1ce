//! Converts the files of other tools to specifications. Pure.
//!
//! `systemd` and `crontab` each fill a [`Draft`]. A draft is validated like any specification, and a field that narun
//! rejects is dropped and reported, so the result is always valid. `unit_file` and `exec_line` read systemd's syntax.
//! `gateway` converts routes, which name no program.

pub(crate) mod crontab;
mod exec_line;
pub(crate) mod gateway;
mod systemd;
mod unit_file;

#[cfg(test)]
mod tests;

pub use crontab::{CrontabForm, crontab};
pub use gateway::gateway;
pub use systemd::{Units, activated_unit, systemd};

use serde_json::{Map, Value, json};

use crate::tree::Node;
use crate::{ServiceSpec, words};

/// The tag of a converted specification. Its program is on the hosts, so the tag only labels revisions.
const TAG: &str = "v1";

/// Maximum length of a derived name. `APP-SERVICE` and a number still fit into the name of a service.
const NAME_LEN_MAX: usize = 28;

/// The result of a conversion.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Converted {
    /// A specification, or an app file if there are several programs.
    pub yaml: String,
    /// What did not map, or behaves differently. It contains no values of variables.
    pub notes: Vec<String>,
}

/// Derives a valid name from a file's or a program's name.
pub fn name_from(text: &str) -> String {
    let lower = text.to_ascii_lowercase();
    let words: Vec<&str> = lower.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let mut name = words.join("-");
    name.truncate(NAME_LEN_MAX);
    Some(name.trim_end_matches('-')).filter(|name| !name.is_empty()).unwrap_or("program").to_owned()
}

/// Quotes a word for `sh`, if it needs quotes.
fn quoted(word: &str) -> String {
    match !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:,+@%".contains(c)) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// The fields of a specification, without `name` and `tag`.
#[derive(Clone, Default)]
struct Draft {
    fields: Map<String, Value>,
}

impl Draft {
    fn set(&mut self, field: &str, value: impl Into<Value>) {
        self.fields.insert(field.to_owned(), value.into());
    }

    /// Sets a host program and its arguments.
    fn set_command(&mut self, argv: &[String]) {
        let Some((program, args)) = argv.split_first() else { return };
        self.set("command", program.as_str());
        if !args.is_empty() {
            self.set("args", args);
        }
    }

    /// Sets a variable. The error does not contain the value.
    fn set_variable(&mut self, name: &str, value: &str) -> Result<(), String> {
        (words::VARIABLE.check)(name)?;
        self.fields.entry("env").or_insert_with(|| json!({}))[name] = json!(value);
        Ok(())
    }

    /// The whole specification, with its fields in the order of the field table.
    fn named(&self, name: &str) -> Map<String, Value> {
        let head = [("name".to_owned(), json!(name)), ("tag".to_owned(), json!(TAG))];
        head.into_iter().chain(self.ordered()).collect()
    }

    fn ordered(&self) -> Map<String, Value> {
        let given = |row: &crate::fields::Field| Some((row.name.to_owned(), self.fields.get(row.name)?.clone()));
        crate::fields::FIELDS.iter().filter_map(given).collect()
    }

    /// Drops the fields that narun rejects, and returns a note for each error. Fails if the program or its schedule is
    /// rejected. `envFile` is the caller's to check.
    fn validate(&mut self, name: &str) -> Result<Vec<String>, String> {
        const ESSENTIAL: [&str; 3] = ["command", "args", "cronSchedule"];
        let mut notes = Vec::new();
        // Each round removes a field, or ends the loop.
        loop {
            let mut fields = self.named(name);
            fields.remove("envFile");
            let tree = Node::read_json(&Value::Object(fields).to_string()).map_err(|error| error.to_string())?;
            let Err(mistakes) = ServiceSpec::from_written(tree) else { return Ok(notes) };
            let first = mistakes.iter().next().expect("there is at least one");
            let field = first.path.split(['.', '[']).next().unwrap_or_default();
            if ESSENTIAL.contains(&field) || self.fields.remove(field).is_none() {
                return Err(first.to_string());
            }
            notes.push(format!("`{field}` is left out: {}", first.message));
        }
    }
}
