//! Interpolation, and files of variables as Compose reads them. Pure.
//!
//! Unlike `envFile`, these files can refer to the client's variables, and an unset variable is empty.

use std::cell::Cell;
use std::collections::BTreeMap;

use super::keys::Report;
use super::{Entry, Host};
use crate::dotenv::{self, Assignment};
use crate::mistake::{Mistake, Mistakes};
use crate::tree::shortened;

/// The maximum size of all substituted values, in bytes. Each line of a file can double the size of the one before it.
const SUBSTITUTED_LEN_MAX: usize = 16 << 20;

/// The maximum depth of `${A:-${B:-...}}`, which is read recursively.
const NESTING_MAX: usize = 16;

const DEFAULT_FILE: &str = ".env";

/// The variables of a project: those of the client's process, and then those of `.env`.
pub(super) struct Variables<'a> {
    host: &'a dyn Host,
    /// Values that take precedence over the client's.
    fixed: BTreeMap<String, String>,
    from_files: BTreeMap<String, String>,
    substituted_len: Cell<usize>,
}

/// The state of one interpolation.
struct Interpolation<'a> {
    lookup: &'a dyn Fn(&str) -> Option<String>,
    substituted_len: &'a Cell<usize>,
    /// The variables that had neither a value nor a default.
    unset: Vec<String>,
}

impl<'a> Variables<'a> {
    pub(super) fn read(files: &[String], host: &'a dyn Host, report: &Report) -> Result<Self, Mistakes> {
        let mut variables =
            Self { host, fixed: BTreeMap::new(), from_files: BTreeMap::new(), substituted_len: Cell::new(0) };
        let default = (files.is_empty() && host.entry(DEFAULT_FILE) == Entry::File).then_some(DEFAULT_FILE);
        let mut found = BTreeMap::new();
        for path in files.iter().map(String::as_str).chain(default) {
            variables.read_file(path, &BTreeMap::new(), &mut found, report)?;
        }
        variables.from_files = found;
        Ok(variables)
    }

    pub(super) fn get(&self, name: &str) -> Option<String> {
        let fixed = self.fixed.get(name).cloned();
        fixed.or_else(|| self.host.variable(name)).or_else(|| self.from_files.get(name).cloned())
    }

    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.fixed.insert(name.to_owned(), value.to_owned());
    }

    /// Replaces the variables in a value of a Compose file. Also returns those that are not set.
    pub(super) fn interpolate(&self, text: &str) -> Result<(String, Vec<String>), String> {
        self.interpolate_with(text, &|name| self.get(name))
    }

    fn interpolate_with(
        &self,
        text: &str,
        lookup: &dyn Fn(&str) -> Option<String>,
    ) -> Result<(String, Vec<String>), String> {
        let mut state = Interpolation { lookup, substituted_len: &self.substituted_len, unset: Vec::new() };
        Ok((state.expand(text, 0)?, state.unset))
    }

    /// Adds the variables of a file to `found`. A reference means the project's variable, or else that in `own`, or
    /// else that in `found`.
    pub(super) fn read_file(
        &self,
        path: &str,
        own: &BTreeMap<String, String>,
        found: &mut BTreeMap<String, String>,
        report: &Report,
    ) -> Result<(), Mistakes> {
        let within = |message: String| Mistake::new("", format!("{}: {message}", path.escape_debug()));
        let text = super::document::text_of(path, self.host)?;
        let read = dotenv::each(&text, |line, Assignment { name, quote, written }| {
            let outer = |name: &str| self.get(name).or_else(|| own.get(name).cloned());
            let value = match (written, quote) {
                (None, _) => outer(name),
                (Some(written), Some('\'')) => Some(written.replace("\\'", "'")),
                (Some(written), _) => {
                    let text = if quote.is_some() { unescaped(written) } else { written.to_owned() };
                    let lookup = |name: &str| outer(name).or_else(|| found.get(name).cloned());
                    let (value, unset) = self.interpolate_with(&text, &lookup)?;
                    // The name could be a part of a password.
                    if !unset.is_empty() {
                        let hint = "single quotes keep a `$` as it is";
                        let message = format!("line {line}: a variable that is not set is left out; {hint}");
                        report.note("", within(message).message);
                    }
                    Some(value)
                }
            };
            found.extend(value.map(|value| (name.to_owned(), value)));
            Ok(())
        });
        read.map_err(|mistakes| mistakes.map(|mistake| within(mistake.message)))
    }
}

/// Replaces the escapes in double quotes. `\$` becomes `$$`, because interpolation follows.
fn unescaped(written: &str) -> String {
    let (mut text, mut rest) = (String::new(), written.chars().peekable());
    while let Some(first) = rest.next() {
        match rest.next_if(|second| first == '\\' && *second != '\'' && dotenv::escape(*second).is_some()) {
            Some('$') => text.push_str("$$"),
            Some(second) => text.extend(dotenv::escape(second)),
            None => text.push(first),
        }
    }
    text
}

/// Splits off the name of a variable, which is empty if the text does not start with one.
fn name_in(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len());
    text.split_at(if text.starts_with(|c: char| c.is_ascii_digit()) { 0 } else { end })
}

impl Interpolation<'_> {
    fn expand(&mut self, mut text: &str, depth: usize) -> Result<String, String> {
        if depth > NESTING_MAX {
            return Err(format!("defaults are nested more than {NESTING_MAX} deep"));
        }
        let mut result = String::new();
        while let Some((before, after)) = text.split_once('$') {
            let (value, rest) = match (after.strip_prefix('{'), name_in(after)) {
                (Some(inside), _) => self.braces(inside, depth)?,
                (None, ("", _)) => ("$".to_owned(), after.strip_prefix('$').unwrap_or(after)),
                (None, (name, rest)) => (self.value_of(name), rest),
            };
            self.substituted_len.set(self.substituted_len.get() + value.len());
            if self.substituted_len.get() > SUBSTITUTED_LEN_MAX {
                return Err(format!("the substituted values exceed {SUBSTITUTED_LEN_MAX} bytes"));
            }
            result.extend([before, &value]);
            text = rest;
        }
        Ok(result + text)
    }

    fn value_of(&mut self, name: &str) -> String {
        let value = (self.lookup)(name);
        self.unset.extend(value.is_none().then(|| name.to_owned()));
        value.unwrap_or_default()
    }

    /// Expands the form that follows `${`, and also returns the text after its `}`.
    fn braces<'t>(&mut self, text: &'t str, depth: usize) -> Result<(String, &'t str), String> {
        let invalid = || "`${` does not start a form such as `${NAME}` or `${NAME:-default}`; `$$` is a `$`".to_owned();
        let (name, rest) = name_in(text);
        let mut open = 1_usize;
        let end = rest.find(|c: char| {
            open = open + usize::from(c == '{') - usize::from(c == '}');
            open == 0
        });
        let end = end.or_else(|| rest.rfind('}')).filter(|_| !name.is_empty()).ok_or_else(invalid)?;
        let (form, rest) = (&rest[..end], &rest[end + 1..]);
        if form.is_empty() {
            return Ok((self.value_of(name), rest));
        }
        // With a colon, an empty variable counts as unset.
        let known = (self.lookup)(name).filter(|value| !value.is_empty() || !form.starts_with(':'));
        let value = match (form.strip_prefix(':').unwrap_or(form).split_at_checked(1), known) {
            (Some(("-" | "?", _)), Some(known)) => known,
            (Some(("-", other)), None) | (Some(("+", other)), Some(_)) => self.expand(other, depth + 1)?,
            (Some(("+", _)), None) => String::new(),
            (Some(("?", reason)), None) => {
                let reason = if reason.is_empty() { String::new() } else { format!(": {}", reason.escape_debug()) };
                return Err(format!("the variable `{}` is required{reason}", shortened(name)));
            }
            _ => return Err(invalid()),
        };
        Ok((value, rest))
    }
}
