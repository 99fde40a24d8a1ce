//! Validates a tree against the field table: names, types, ranges and choices. Pure.
//!
//! Reports every error that concerns a single field. `written` checks the rules between fields.

use std::collections::BTreeSet;

use crate::fields::{Absent, Field, NOT_YET, Shape, TextRule};
use crate::mistake::{MISTAKES_MAX, Mistake};
use crate::tree::{self, Fields, Node, shortened};

/// Reports all errors in `given`, the fields of the map at `path` (empty for the top level).
pub(crate) fn fields(table: &[Field], given: &Fields, path: &str, mistakes: &mut Vec<Mistake>) {
    let mut seen = BTreeSet::new();
    for (name, node) in given {
        if mistakes.len() > MISTAKES_MAX {
            return;
        }
        let Some(row) = table.iter().find(|row| row.name == name) else {
            mistakes.push(Mistake::new(joined(path, &shortened(name)), unknown_field(table, name)));
            continue;
        };
        let path = joined(path, name);
        if !seen.insert(name) {
            mistakes.push(Mistake::new(path, "given twice"));
            continue;
        }
        field(row, node, &path, mistakes);
    }
    for row in table.iter().filter(|row| matches!(row.absent, Absent::Refused)) {
        if tree::field(given, row.name).is_none() {
            let is_named = given.iter().any(|(name, _)| name == row.name);
            let message =
                if is_named { "found nothing; a value that starts with `#` or `&` must be quoted" } else { "missing" };
            mistakes.push(Mistake::new(joined(path, row.name), message));
        }
    }
}

/// `path.name`.
pub(crate) fn joined(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}

fn field(row: &Field, node: &Node, path: &str, mistakes: &mut Vec<Mistake>) {
    if *node == Node::Null {
        // YAML has discarded whatever followed a `#` or `&`, and a password is rarely empty on purpose.
        if without_positions(path) == "env[].value" {
            mistakes.push(Mistake::new(path, crate::variables::NOTHING));
        }
        return;
    }
    let before = mistakes.len();
    shape(&row.shape, node, path, mistakes);
    // A list or map that contains an error still requests the feature; an invalid scalar does not.
    let understood = mistakes.len() == before
        || matches!(
            (&row.shape, node),
            (Shape::List(..), Node::List(_)) | (Shape::Map(_) | Shape::FlagOrMap(_), Node::Map(_))
        );
    if understood && !asks_nothing(row, node) && NOT_YET.contains(&without_positions(path).as_str()) {
        let what = match node {
            Node::Text(word) if matches!(row.shape, Shape::Choice(_)) => format!("`{word}` is "),
            _ => String::new(),
        };
        mistakes.push(Mistake::new(path, format!("{what}not supported by this version of narun")));
    }
}

/// Whether this value is equivalent to omitting the field.
pub(crate) fn asks_nothing(row: &Field, node: &Node) -> bool {
    match (&row.absent, node) {
        (_, Node::Null) => true,
        (Absent::Empty, Node::Text(text)) => text.is_empty(),
        (Absent::Empty, Node::List(list)) => list.is_empty(),
        (Absent::Empty, Node::Map(given)) => match &row.shape {
            Shape::Map(table) => given.iter().all(|(name, node)| {
                table.iter().find(|row| row.name == name).is_some_and(|row| asks_nothing(row, node))
            }),
            _ => given.is_empty(),
        },
        (Absent::Flag(absent), Node::Flag(flag, _)) => absent == flag,
        (Absent::Whole(absent), Node::Whole(number, _)) => i128::from(*absent) == *number,
        (Absent::Whole(absent), Node::Fraction(number, _)) => *absent as f64 == *number,
        (Absent::Word(words), node) => node.text().is_some_and(|text| words.contains(&text)),
        _ => false,
    }
}

fn shape(shape: &Shape, node: &Node, path: &str, mistakes: &mut Vec<Mistake>) {
    let mut wrong = |message: String| mistakes.push(Mistake::new(path, message));
    match (shape, node) {
        (Shape::List(of, len_max) | Shape::TextOrList(of, len_max), Node::List(list)) => {
            if list.len() > *len_max {
                wrong(format!("found {} entries, expected at most {len_max}", list.len()));
            }
            for (position, node) in list.iter().take(*len_max).enumerate() {
                if mistakes.len() > MISTAKES_MAX {
                    return;
                }
                self::shape(of, node, &format!("{path}[{position}]"), mistakes);
            }
        }
        (Shape::Map(table) | Shape::FlagOrMap(table), Node::Map(given)) => fields(table, given, path, mistakes),
        (Shape::TextOrList(of, _), _) => self::shape(of, node, path, mistakes),
        (Shape::Labels, Node::Map(given)) => labels(given, path, mistakes),
        (Shape::Flag | Shape::FlagOrMap(_), Node::Flag(..)) | (Shape::Own(_), _) => {}
        (Shape::Whole(min, max), _) => whole(*min, *max, node).unwrap_or_else(wrong),
        (Shape::Number(max), _) => number(*max, node).unwrap_or_else(wrong),
        (Shape::Text(_), Node::Map(_)) if without_positions(path) == "env[].value" => {
            wrong("found a map, expected text or `{secret: NAME}`".to_owned());
        }
        (Shape::Text(rule), _) => text(rule, node).unwrap_or_else(wrong),
        (Shape::Choice(words), _) => choice(words, node).unwrap_or_else(wrong),
        (Shape::List(..) | Shape::Map(_) | Shape::Labels | Shape::Flag | Shape::FlagOrMap(_), _) => {
            // Other tools accept nodes as plain names.
            let form = match without_positions(path).as_str() {
                "env" | "env[]" => ", as in `env: {A: b}`, `env: [A=b]` or `env: [{name: A, value: b}]`",
                "nodes" | "nodes[]" => ", as in `nodes: [{name: n1}]`",
                "volumes" | "volumes[]" => ", as in `volumes: [{name: data, path: data}]`",
                "ports" | "ports[]" => ", as in `ports: [{name: http}]`",
                "sockets" | "sockets[]" => ", as in `sockets: [{name: http, address: \"*:80\"}]`",
                "routes" | "routes[]" => ", as in `routes: [{host: shop.example.com}]`",
                "routes[].static" => ", as in `static: {dir: public}`",
                "routes[].basicAuth" => ", as in `basicAuth: {secret: NAME}`",
                "routes[].allow" => ", as in `allow: [10.0.0.0/8]`",
                "connect" => ", as in `connect: [db]`",
                "health" | "health.http" => ", as in `health: {http: {port: 80, path: /}}`",
                "health.tcp" => ", as in `health: {tcp: {port: 80}}`",
                "health.notify" => ", as in `health: {notify: {}}`",
                "preDeploy" | "preStart" | "reload" | "health.exec.command" => ", as in `[sh, -c, 'one && two']`",
                _ => "",
            };
            wrong(mismatch(node, shape) + form);
        }
    }
}

fn wanted(shape: &Shape) -> &'static str {
    match shape {
        Shape::Text(_) | Shape::TextOrList(..) | Shape::Choice(_) => "text",
        Shape::Flag => "`true` or `false`",
        Shape::Whole(..) => "a whole number",
        Shape::Number(_) => "a number",
        Shape::List(..) => "a list",
        Shape::Map(_) | Shape::Labels => "a map",
        Shape::FlagOrMap(_) => "`true`, `false` or a map",
        Shape::Own(_) => "something else",
    }
}

fn mismatch(node: &Node, shape: &Shape) -> String {
    let hint = match node {
        Node::Text(text) => match in_plain_form(text, shape) {
            Some(plain) if plain == *text => " (remove the quotes)".to_owned(),
            Some(plain) => format!(" (write it as `{plain}`)"),
            None => String::new(),
        },
        _ => String::new(),
    };
    format!("found {}, expected {}{hint}", node.described(), wanted(shape))
}

/// The canonical form of a value that was written another way: in quotes, with leading zeros, or as `yes`.
fn in_plain_form(text: &str, shape: &Shape) -> Option<String> {
    let number = text.trim().replace('_', "");
    match shape {
        Shape::Whole(..) => number.parse::<i64>().ok().map(|number| number.to_string()),
        Shape::Number(_) if number.parse::<f64>().is_ok_and(f64::is_finite) => Some(number),
        Shape::Flag => match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Some("true".to_owned()),
            "false" | "no" | "off" => Some("false".to_owned()),
            _ => None,
        },
        _ => None,
    }
}

fn whole(min: u64, max: u64, node: &Node) -> Result<(), String> {
    let Node::Whole(number, _) = node else { return Err(mismatch(node, &Shape::Whole(min, max))) };
    if *number < i128::from(min) {
        return Err(format!("found {}, expected a whole number of at least {min}", node.described()));
    }
    if *number > i128::from(max) {
        return Err(format!("found {}, expected a whole number of at most {max}", node.described()));
    }
    Ok(())
}

fn number(max: f64, node: &Node) -> Result<(), String> {
    let number = match node {
        Node::Whole(number, _) => *number as f64,
        Node::Fraction(number, _) => *number,
        _ => return Err(mismatch(node, &Shape::Number(max))),
    };
    // This form of the comparison also rejects NaN (`.nan`).
    if (0.0..=max).contains(&number) {
        return Ok(());
    }
    Err(format!("found {}, expected a number from 0 to {max}", node.described()))
}

fn text(rule: &TextRule, node: &Node) -> Result<(), String> {
    let Some(text) = node.text() else {
        let hint = if matches!(node, Node::Fraction(..)) { " (put it in quotes)" } else { "" };
        return Err(format!("found {}, expected text{hint}", node.described()));
    };
    if text.contains('\0') {
        return Err("contains a NUL character, which cannot be passed to a program".to_owned());
    }
    if text.len() > rule.len_max {
        return Err(format!("`{}` is {} bytes long, expected at most {}", shortened(text), text.len(), rule.len_max));
    }
    (rule.check)(text)
}

fn choice(words: &[&str], node: &Node) -> Result<(), String> {
    match node.text() {
        Some(text) if words.contains(&text) => Ok(()),
        _ => Err(format!("found {}, expected {}", node.described(), alternatives(words))),
    }
}

/// "`a`, `b` or `c`".
fn alternatives(words: &[&str]) -> String {
    match words {
        [] => String::new(),
        [only] => format!("`{only}`"),
        [all @ .., last] => format!("`{}` or `{last}`", all.join("`, `")),
    }
}

fn labels(given: &Fields, path: &str, mistakes: &mut Vec<Mistake>) {
    let mut seen = BTreeSet::new();
    for (name, node) in given {
        if mistakes.len() > MISTAKES_MAX {
            return;
        }
        let path = joined(path, &shortened(name));
        if !seen.insert(name) {
            mistakes.push(Mistake::new(path, "given twice"));
        } else if let Err(message) = crate::words::label_key(name).and_then(|()| text(&crate::words::LABEL, node)) {
            mistakes.push(Mistake::new(path, message));
        }
    }
}

fn unknown_field(table: &[Field], name: &str) -> String {
    if name == "<<" {
        return "YAML merge keys are not supported; write out the fields".to_owned();
    }
    match suggestion(table, name).filter(|_| !name.starts_with("domain")) {
        Some(known) => format!("unknown field; did you mean `{known}`?"),
        None => match NOT_FIELDS.iter().find(|(word, _)| plain(word) == plain(name)) {
            Some((_, instead)) => format!("unknown field; {instead}"),
            None => "unknown field".to_owned(),
        },
    }
}

/// Other tools' names for fields, with narun's.
const SYNONYMS: [(&str, &str); 39] = [
    ("cpu", "cpuCores"),
    ("cpus", "cpuCores"),
    ("cron", "cronSchedule"),
    ("dependsOn", "needs"),
    ("entrypoint", "command"),
    ("ExecReload", "reload"),
    ("ExecStart", "command"),
    ("ExecStartPre", "preStart"),
    ("environment", "env"),
    ("environmentFile", "envFile"),
    ("domains", "routes"),
    ("healthcheck", "health"),
    ("instances", "replicas"),
    ("interval", "intervalSeconds"),
    ("KillSignal", "stopSignal"),
    ("LimitNOFILE", "openFilesMax"),
    ("ListenStream", "sockets"),
    ("livenessProbe", "health"),
    ("memory", "memoryMB"),
    ("nofile", "openFilesMax"),
    ("readinessProbe", "health"),
    ("restartPolicy", "restart"),
    ("retry", "retries"),
    ("runAsUser", "user"),
    ("runsOn", "nodes"),
    ("script", "run"),
    ("StateDirectory", "volumes"),
    ("strategy", "matrix"),
    ("TimeoutStopSec", "stopGraceSeconds"),
    ("type", "health"),
    ("schedule", "cronSchedule"),
    ("timeout", "jobTimeoutSeconds"),
    ("timeout", "timeoutSeconds"),
    ("timeoutMinutes", "timeout"),
    ("tz", "timezone"),
    ("ulimits", "openFilesMax"),
    ("version", "tag"),
    ("when", "if"),
    ("workingDir", "workingDirectory"),
];

/// Fields of other tools that have no counterpart, and what to do instead.
const NOT_FIELDS: [(&str, &str); 8] = [
    ("after", "only the services of an app have a start order: see `dependsOn` in `narun.yaml`"),
    ("binary", "pass the program's file on the command line: `narun deploy --config FILE BINARY`"),
    ("continueOnError", "use `make || true` to continue a script, or `always: true` to run a step after a failure"),
    ("dependsOn", "only the services of an app have a start order: put them into a `narun.yaml` for `narun up`"),
    ("domain", ROUTES_HINT),
    ("domains", ROUTES_HINT),
    ("envFile", "only a specification has this field, at its top level; set the variables in `env`"),
    ("shell", "the first line of a script names its interpreter, as in `#!/bin/bash -e`"),
];

const ROUTES_HINT: &str = "a service gets a domain with `routes: [{host: example.com}]`";

/// Normalises a name by ignoring case, dashes and underscores.
pub(crate) fn plain(text: &str) -> String {
    text.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_lowercase()
}

/// The field that `name` most likely means, if any. Compares normalised names by edit distance.
fn suggestion(table: &[Field], name: &str) -> Option<&'static str> {
    /// A name more than twice as long as any field's cannot be a typo, and comparing it would only waste time.
    const MEANT_LEN_MAX: usize = 64;
    if name.len() > MEANT_LEN_MAX {
        return None;
    }
    let meant = plain(name);
    let mut synonyms = SYNONYMS.iter().filter(|(word, _)| plain(word) == meant);
    if let Some(row) = synonyms.find_map(|(_, field)| table.iter().find(|row| row.name == *field)) {
        return Some(row.name);
    }
    // Allow one typo per three letters. More would produce arbitrary suggestions.
    let near = |row: &&Field| strsim::osa_distance(&plain(row.name), &meant);
    let best = table.iter().min_by_key(near)?;
    (near(&best) <= meant.len() / 3).then_some(best.name)
}

/// Removes list indices from a path: `env[2].name` becomes `env[].name`.
fn without_positions(path: &str) -> String {
    let mut inside = false;
    path.chars()
        .filter(|c| {
            match c {
                '[' => {
                    inside = true;
                    return true;
                }
                ']' => inside = false,
                _ => {}
            }
            !inside
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fields::FIELDS;

    #[test]
    fn positions_are_left_out_of_paths() {
        assert_eq!(without_positions("env[12].valueFromSecret"), "env[].valueFromSecret");
        assert_eq!(without_positions("name"), "name");
    }

    #[test]
    fn every_field_refused_by_name_is_in_the_table() {
        for path in NOT_YET {
            let mut table = FIELDS;
            for part in path.split('.') {
                let row = table.iter().find(|row| row.name == part.trim_end_matches("[]"));
                let row = row.unwrap_or_else(|| panic!("`{path}` is not in the table"));
                if let Shape::List(Shape::Map(inner), _) | Shape::Map(inner) = &row.shape {
                    table = inner;
                }
            }
        }
    }

    #[test]
    fn misspelt_fields_get_a_suggestion() {
        for (misspelt, meant) in [
            ("CPUCores", Some("cpuCores")),
            ("cpucores", Some("cpuCores")),
            ("job_max_retries", Some("jobMaxRetries")),
            ("job-timeout-seconds", Some("jobTimeoutSeconds")),
            ("replcias", Some("replicas")),
            ("cronSchedul", Some("cronSchedule")),
            ("Name", Some("name")),
            ("Ports", Some("ports")),
            ("x", None),
        ] {
            assert_eq!(suggestion(FIELDS, misspelt), meant, "{misspelt}");
        }
    }
}
