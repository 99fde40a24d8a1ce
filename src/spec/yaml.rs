//! Writes a specification as YAML for users and other tools. Pure.
//!
//! Many tools still read YAML 1.1, in which `no` is false, `012` is ten and `1:30` is ninety. Strings that any YAML
//! version parses as another type are quoted. The rest are left plain, as users write them.

use serde_json::{Map, Value};

use crate::tree;

/// The indentation of a nested map, list entry or block scalar.
const INDENT: usize = 2;

/// The fields as a YAML document.
pub(crate) fn write(fields: &Map<String, Value>) -> String {
    let text = document(fields, false);
    // Brackets count towards the parser's cost limit even inside quotes, where they can be escaped.
    if tree::is_cheap_yaml(&text) { text } else { document(fields, true) }
}

fn document(fields: &Map<String, Value>, escapes_brackets: bool) -> String {
    let mut writer = Writer { out: String::new(), escapes_brackets };
    writer.map(fields, 0);
    writer.out
}

struct Writer {
    out: String,
    escapes_brackets: bool,
}

impl Writer {
    /// Writes a map with its first field at the current position, and the others in column `indent`.
    fn map(&mut self, fields: &Map<String, Value>, indent: usize) {
        for (position, (name, value)) in fields.iter().enumerate() {
            if position > 0 {
                self.pad(indent);
            }
            self.text(name, indent);
            self.out.push(':');
            match value {
                Value::Array(list) if !list.is_empty() => {
                    self.out.push('\n');
                    self.list(list, indent);
                }
                Value::Object(inner) if !inner.is_empty() => {
                    self.out.push('\n');
                    self.pad(indent + INDENT);
                    self.map(inner, indent + INDENT);
                }
                _ => {
                    self.out.push(' ');
                    self.scalar(value, indent);
                }
            }
        }
    }

    fn list(&mut self, list: &[Value], indent: usize) {
        for value in list {
            self.pad(indent);
            match value {
                Value::Array(inner) if !inner.is_empty() => {
                    self.out.push_str("-\n");
                    self.list(inner, indent + INDENT);
                }
                Value::Object(inner) if !inner.is_empty() => {
                    self.out.push_str("- ");
                    self.map(inner, indent + INDENT);
                }
                _ => {
                    self.out.push_str("- ");
                    self.scalar(value, indent);
                }
            }
        }
    }

    /// Writes a scalar or an empty collection, and ends the line.
    fn scalar(&mut self, value: &Value, indent: usize) {
        match value {
            Value::String(text) => self.text(text, indent),
            other => self.out.push_str(&other.to_string()),
        }
        self.out.push('\n');
    }

    fn text(&mut self, text: &str, indent: usize) {
        let has_brackets = self.escapes_brackets && text.contains(['[', '{']);
        if has_brackets {
            self.escaped(text);
        } else if is_plain(text) {
            self.out.push_str(text);
        } else if is_block(text) {
            self.out.push_str(if text.ends_with('\n') { "|" } else { "|-" });
            for line in text.strip_suffix('\n').unwrap_or(text).split('\n') {
                self.out.push('\n');
                if !line.is_empty() {
                    self.pad(indent + INDENT);
                    self.out.push_str(line);
                }
            }
        } else if text.chars().all(is_seen) {
            self.out.push_str(&format!("'{}'", text.replace('\'', "''")));
        } else {
            self.escaped(text);
        }
    }

    /// Writes a double-quoted string, which can represent anything.
    fn escaped(&mut self, text: &str) {
        self.out.push('"');
        for c in text.chars() {
            let code = u32::from(c);
            match c {
                '"' | '\\' => self.out.extend(['\\', c]),
                '\n' => self.out.push_str("\\n"),
                '\t' => self.out.push_str("\\t"),
                '\r' => self.out.push_str("\\r"),
                '[' | '{' if self.escapes_brackets => self.out.push_str(&format!("\\x{code:02X}")),
                _ if is_seen(c) => self.out.push(c),
                _ if code < 0x100 => self.out.push_str(&format!("\\x{code:02X}")),
                _ if code < 0x1_0000 => self.out.push_str(&format!("\\u{code:04X}")),
                _ => self.out.push_str(&format!("\\U{code:08X}")),
            }
        }
        self.out.push('"');
    }

    fn pad(&mut self, indent: usize) {
        self.out.extend(std::iter::repeat_n(' ', indent));
    }
}

/// Whether a character is printable. This includes combining accents, which render with the preceding character.
fn is_seen(c: char) -> bool {
    matches!(c, ' '..='~') || (!c.is_ascii() && format!("a{c}").escape_debug().count() == 2)
}

/// Whether a string can be written without quotes.
fn is_plain(text: &str) -> bool {
    let begins_well = text.starts_with(|c: char| c.is_alphanumeric() || "/.$+(_".contains(c))
        // A command-line option, as opposed to a list entry or a document marker.
        || text.strip_prefix('-').is_some_and(|rest| rest.trim_start_matches('-').starts_with(|c: char| c.is_ascii_alphanumeric()));
    begins_well
        && !text.starts_with("...")
        && !text.starts_with("---")
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !text.contains(" #")
        && text.chars().all(is_seen)
        && !is_retyped(text)
}

/// Whether any YAML version parses the string as a boolean, number, timestamp or null.
fn is_retyped(text: &str) -> bool {
    const WORDS: [&str; 11] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null", ".inf", ".nan"];
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text).to_ascii_lowercase();
    if WORDS.contains(&unsigned.as_str()) {
        return true;
    }
    let digits = unsigned.replace('_', "");
    let has_digits = |rest: &str, radix: u32| !rest.is_empty() && rest.chars().all(|c| c.is_digit(radix));
    let radixes = [("0b", 2), ("0o", 8), ("0x", 16)];
    if radixes
        .into_iter()
        .any(|(prefix, radix)| digits.strip_prefix(prefix).is_some_and(|rest| has_digits(rest, radix)))
    {
        return true;
    }
    // `1:30` is a base-60 number.
    let is_number = |text: &str| {
        text.chars().all(|c| c.is_ascii_digit() || matches!(c, '.' | 'e' | '+' | '-')) && text.parse::<f64>().is_ok()
    };
    if !digits.is_empty() && digits.split(':').all(is_number) {
        return true;
    }
    // `2026-11-21`, alone or with a time.
    let mut parts = digits.splitn(3, '-');
    let (year, month, day) = (parts.next(), parts.next(), parts.next());
    year.is_some_and(|year| year.len() == 4 && has_digits(year, 10))
        && month.is_some_and(|month| has_digits(month, 10))
        && day.is_some_and(|day| day.starts_with(|c: char| c.is_ascii_digit()))
}

/// Whether a multi-line string can be written verbatim as a block scalar.
fn is_block(text: &str) -> bool {
    let is_good = |line: &str| line.is_empty() || !line.trim().is_empty();
    text.contains('\n')
        && !text.starts_with([' ', '\t', '\n'])
        && !text.ends_with("\n\n")
        && text.split('\n').all(is_good)
        && text.chars().all(|c| is_seen(c) || matches!(c, '\n' | '\t'))
}
