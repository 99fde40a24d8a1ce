//! Converts a crontab(5) to schedules. Pure.

use serde_json::{Map, Value, json};

use super::{Converted, Draft, name_from, quoted};
use crate::tree::shortened;
use crate::yaml;

/// Users of system crontabs. No program has such a name.
const SYSTEM_USERS: [&str; 4] = ["root", "www-data", "nobody", "postgres"];

/// Commands that only prepare or guard the command of an entry.
const PRELIMINARIES: [&str; 6] = ["cd", "test", "[", "command", "sleep", "if"];

/// Words that precede the program which an entry is about.
const WRAPPERS: [&str; 15] = [
    "then", "exec", "env", "nice", "ionice", "flock", "timeout", "sudo", "sh", "bash", "python", "python3", "php",
    "perl", "node",
];

/// Whether the entries of a crontab name a user.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CrontabForm {
    /// As `crontab -l` prints it.
    User,
    /// As in `/etc/crontab` and `/etc/cron.d`.
    System,
}

/// Whether these lines, without comments and blank lines, are a crontab.
pub(crate) fn is_one(lines: &[&str]) -> bool {
    lines.iter().find(|line| assignment(line).is_none()).is_some_and(|line| entry(line).is_some())
}

/// Converts a crontab: one entry to a specification called `name`, and several to an app. Without `form`, the entries
/// decide.
pub fn crontab(text: &str, name: &str, form: Option<CrontabForm>) -> Result<Converted, String> {
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim));
    let lines: Vec<(usize, &str)> = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).collect();
    let first_words: Vec<&str> = lines.iter().filter_map(|(_, line)| Some(first_word(entry(line)?.1).0)).collect();
    let names_users = first_words.iter().any(|word| SYSTEM_USERS.contains(word));
    let is_system = form.map_or(names_users, |form| form == CrontabForm::System);
    let mut notes = Vec::new();
    let could_be_user = |word: &&str| {
        name_from(word) == word.replace('_', "-") && !WRAPPERS.contains(word) && !PRELIMINARIES.contains(word)
    };
    if form.is_none() && !is_system && first_words.iter().all(could_be_user) {
        notes.push("the entries were read without a user; if their sixth field is one, use `--system`".to_owned());
    }
    let (mut common, mut shell) = (Draft::default(), "/bin/sh");
    let mut drafts: Vec<(String, Draft)> = Vec::new();
    for (number, line) in lines {
        let found = match (assignment(line), entry(line)) {
            (Some(("SHELL", value)), _) => {
                shell = value;
                Ok(Vec::new())
            }
            (Some((variable, value)), _) => assign(&mut common, variable, value).map(|()| Vec::new()),
            (None, Some((schedule, rest))) => {
                let (user, command) = if is_system { first_word(rest) } else { ("", rest) };
                let mut draft = common.clone();
                draft.set_command(&[shell.to_owned(), "-c".to_owned(), script(command)]);
                draft.set("cronSchedule", schedule);
                if is_system {
                    draft.set("user", user);
                }
                let own = unique(&program_of(command), &drafts);
                let checked =
                    if command.is_empty() { Err("it has no command".to_owned()) } else { draft.validate(&own) };
                checked
                    .inspect(|_| drafts.push((own, draft)))
                    .map_err(|cause| format!("the entry is left out: {cause}"))
            }
            (None, None) => Err("it is neither an entry nor a variable".to_owned()),
        };
        notes.extend(found.unwrap_or_else(|note| vec![note]).iter().map(|note| format!("line {number}: {note}")));
    }
    let fields = match &drafts[..] {
        [] => {
            return Err(["no entry can be converted".to_owned()]
                .into_iter()
                .chain(notes)
                .collect::<Vec<_>>()
                .join("\n  "));
        }
        [(_, only)] => only.named(name),
        several => {
            // Without `source: none`, a service runs the folder of the app file.
            let service =
                |draft: &Draft| [("source".to_owned(), json!("none"))].into_iter().chain(draft.ordered()).collect();
            let services = several.iter().map(|(name, draft)| (name.clone(), Value::Object(service(draft))));
            Map::from_iter([("name".to_owned(), json!(name)), ("services".to_owned(), services.collect())])
        }
    };
    notes.push(
        "a schedule runs on any node, in UTC, as narun's user and in its own directory, and skips a run that would \
         overlap; to change that, set `nodes`, `timezone`, `user`, `workingDirectory` or `concurrencyPolicy`"
            .to_owned(),
    );
    Ok(Converted { yaml: yaml::write(&fields), notes })
}

/// Applies `NAME=value` to the entries that follow.
fn assign(common: &mut Draft, name: &str, value: &str) -> Result<(), String> {
    match name {
        "CRON_TZ" => common.set("timezone", value),
        "MAILTO" if value.is_empty() => {}
        "MAILTO" | "MAILFROM" => return Err(format!("`{name}`: narun sends no mail; `narun logs` shows the output")),
        "RANDOM_DELAY" => return Err("`RANDOM_DELAY`: use `H` in a schedule to spread its runs".to_owned()),
        _ => common.set_variable(name, value).map_err(|cause| format!("`{}`: {cause}", shortened(name)))?,
    }
    Ok(())
}

/// Splits `NAME = value`. Quotes around the value are removed, and nothing is expanded.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split_once('=')?;
    let (name, value) = (name.trim(), value.trim());
    let unquoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    is_name.then_some((name, unquoted.unwrap_or(value)))
}

/// Splits an entry into its schedule, which may be invalid, and the rest.
fn entry(line: &str) -> Option<(String, &str)> {
    let line = line.trim_start();
    let (mut fields, mut rest) = (Vec::new(), line);
    for _ in 0..if line.starts_with('@') { 1 } else { 5 } {
        let (field, after) = first_word(rest);
        fields.push(field);
        rest = after;
    }
    let is_number = |field: &&str| field.chars().all(|c| c.is_ascii_digit() || "*/,-~".contains(c)) && *field != "-";
    let is_schedule = match &fields[..] {
        [word] => word.len() > 1 && word[1..].chars().all(|c| c.is_ascii_alphabetic()),
        fields => fields[..2].iter().all(is_number),
    };
    (is_schedule && !rest.is_empty()).then(|| (fields.join(" "), rest))
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace).map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

/// The script for a command. In a crontab, `%` starts the standard input and separates its lines, and `\%` is `%`.
fn script(command: &str) -> String {
    let mut parts = vec![String::new()];
    let mut rest = command.chars().peekable();
    while let Some(c) = rest.next() {
        let last = parts.last_mut().expect("it starts with one part");
        match c {
            '\\' if rest.next_if_eq(&'%').is_some() => last.push('%'),
            '\\' => last.extend(std::iter::once(c).chain(rest.next())),
            '%' => parts.push(String::new()),
            _ => last.push(c),
        }
    }
    let command = parts.remove(0);
    let input: Vec<String> = parts.iter().map(|line| quoted(line)).collect();
    if input.is_empty() { command } else { format!("printf '%s\\n' {} | {{\n{command}\n}}", input.join(" ")) }
}

/// A name for an entry, from the first program of its command line that says what the entry is for.
fn program_of(command: &str) -> String {
    let file = |word: &'_ str| word.rsplit('/').next().unwrap_or_default().to_owned();
    let program = |part: &str| {
        let words = part.split_whitespace().map(|word| word.trim_matches(['(', '{', '"', '\'']));
        let mut words = words.take_while(|word| !PRELIMINARIES.contains(word) && !word.contains('>'));
        let is_telling = |word: &&str| {
            word.starts_with(|c: char| c.is_ascii_alphabetic() || "/.~$".contains(c))
                && !word.contains('=')
                && !word.ends_with(".lock")
                && word.len() > 1
                && !WRAPPERS.contains(&file(word).as_str())
        };
        words.find(is_telling).map(file)
    };
    let program = command.split(['&', '|', ';']).find_map(program).unwrap_or_default();
    name_from(program.split('.').find(|part| !part.is_empty()).unwrap_or_default())
}

/// `name`, with a number if another entry has it.
fn unique(name: &str, drafts: &[(String, Draft)]) -> String {
    let is_in_use = drafts.iter().any(|(other, _)| other == name);
    // No derived name contains an underscore, and no other entry has this position.
    if is_in_use { format!("{name}_{}", drafts.len() + 1) } else { name.to_owned() }
}
