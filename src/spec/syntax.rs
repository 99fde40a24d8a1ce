//! Explains YAML syntax errors. The parser reports where it stopped, but rarely why. Pure.

use std::collections::BTreeSet;

use narun_core::ids;

use crate::tree::{ALIASES_GROW, NOT_A_NAME, TreeError, shortened};

/// Characters that have a special meaning at the start of a YAML scalar.
const INDICATORS: [char; 8] = ['*', '&', '@', '`', '%', '!', '|', '>'];

/// A line of the text.
#[derive(Clone, Copy)]
struct Line<'a> {
    /// Counted from 1.
    number: usize,
    text: &'a str,
}

/// Quotes the scalar that starts with the colon at which the parser stopped, such as `:8080` in `[--listen, :8080]`.
pub(crate) fn quoted_colon(text: &str, error: &serde_norway::Error) -> Option<String> {
    let (before, rest) = text.split_at_checked(error.location()?.index())?;
    let value = rest.strip_prefix(':')?;
    let is_in_flow = before.trim_end().ends_with(['[', '{', ',', ':']);
    if !is_in_flow || value.starts_with(|c: char| c.is_whitespace() || ",]}".contains(c)) {
        return None;
    }
    let len = value.find([',', ']', '}', '\n']).unwrap_or(value.len());
    let len = value[..len].find(" #").unwrap_or(len);
    let (value, behind) = rest.split_at(1 + value[..len].trim_end().len());
    Some(format!("{before}'{}'{behind}", value.replace('\'', "''")))
}

/// Converts a parser error to one that names its cause, or else keeps the parser's message.
pub(crate) fn explained(text: &str, error: &serde_norway::Error) -> TreeError {
    let told = error.to_string();
    let cause = error.location().and_then(|place| cause(text, place.line(), place.column(), &told));
    cause.map_or(TreeError::Syntax(told), TreeError::Cause)
}

fn cause(text: &str, number: usize, column: usize, told: &str) -> Option<String> {
    let lines: Vec<&str> = text.lines().collect();
    let line = Line { number, text: lines.get(number.checked_sub(1)?).copied().unwrap_or_default() };
    let is_field = |text: &&str| !text.trim_start().is_empty() && !text.trim_start().starts_with('#');
    let above = lines.iter().take(number - 1).rposition(is_field);
    let above = above.map_or(Line { number: 0, text: "" }, |at| Line { number: at + 1, text: lines[at] });
    if told.contains(NOT_A_NAME) {
        return line.text.contains("{{").then(|| {
            format!("line {number}: `{{{{` starts a map in YAML; put the text in quotes, or fill in the template first")
        });
    }
    // These messages are narun's own or already clear.
    if told.contains('`') || told.contains("limit exceeded") || told.contains(ALIASES_GROW) {
        return None;
    }
    let quotes = told.contains("quoted scalar").then(|| in_quotes(line, told)).flatten();
    quotes
        .or_else(|| [line, above].into_iter().find_map(foreign_character))
        .or_else(|| indicator(line, column, told))
        .or_else(|| [line, above].into_iter().find_map(missing_space))
        .or_else(|| behind_quotes(line).or_else(|| behind_quotes(above)))
        .or_else(|| colon_in_value(line, told))
        .or_else(|| without_colon(&lines, told))
        .or_else(|| out_of_line(line, above, column, told))
}

/// Detects a Markdown code fence, or a tab or Unicode space where YAML requires plain spaces.
fn foreign_character(Line { number, text }: Line<'_>) -> Option<String> {
    let trimmed = text.trim_start();
    if trimmed.starts_with("```") || trimmed.starts_with("~~~") {
        return Some(format!("line {number} is a Markdown code fence; remove it"));
    }
    let indent = &text[..text.len() - trimmed.len()];
    if indent.contains('\t') {
        return Some(format!("line {number} is indented with a tab; YAML requires spaces"));
    }
    odd_space(text).map(|odd| format!("line {number} contains {}; use a plain space", ids::shown(odd)))
}

/// Finds a Unicode space or invisible character in the indentation or between a field and its value.
pub(crate) fn odd_space(text: &str) -> Option<char> {
    let is_odd = |c: char| {
        !c.is_ascii() && (c.is_whitespace() || matches!(c, '\u{200b}'..='\u{200d}' | '\u{2060}' | '\u{feff}'))
    };
    let parts = |before: &str| matches!(before.trim(), "" | "-") || before.ends_with(':');
    text.char_indices().find(|(at, c)| is_odd(*c) && parts(&text[..*at])).map(|(_, c)| c)
}

/// Detects an unquoted scalar that starts with a YAML indicator.
fn indicator(Line { number, text }: Line<'_>, column: usize, told: &str) -> Option<String> {
    let riddles = ["any token", "alias", "anchor", " tag", "block scalar", "directive"];
    if !riddles.into_iter().any(|riddle| told.contains(riddle)) {
        return None;
    }
    // The parser stops at the indicator, or after it and reports where the scalar started.
    let begun = told.rsplit_once("column ").and_then(|(_, column)| column.parse::<usize>().ok());
    let near = [begun, Some(column), column.checked_sub(1)].into_iter().flatten();
    let mut near = near.filter_map(|column| text.char_indices().nth(column.checked_sub(1)?).map(|(at, _)| at));
    let at = near.find(|at| {
        let (before, rest) = text.split_at(*at);
        rest.starts_with(INDICATORS) && (before.is_empty() || before.ends_with([' ', '[', '{', ',']))
    })?;
    let (before, rest) = text.split_at(at);
    let end = if before.contains(['[', '{']) { rest.find([',', ']', '}']) } else { rest.find(" #") };
    let value = rest[..end.unwrap_or(rest.len())].trim_end();
    let first = value.chars().next()?;
    let quoted =
        if value.contains(['"', '\\']) { format!("'{}'", value.replace('\'', "''")) } else { format!("\"{value}\"") };
    let shown = shortened(value);
    // Suggest the quoted form only if it is complete: a truncated one would be wrong.
    let hint = if shown == value && first != '`' { format!(": `{quoted}`") } else { String::new() };
    Some(format!(
        "line {number}: `{shown}` begins with `{first}`, which has a special meaning in YAML; put it in quotes{hint}"
    ))
}

fn missing_space(Line { number, text }: Line<'_>) -> Option<String> {
    name_without_space(text).map(|name| format!("line {number}: missing space after `{name}:`"))
}

/// The name in `name:web`.
pub(crate) fn name_without_space(text: &str) -> Option<&str> {
    let text = text.trim_start().trim_start_matches("- ");
    let (name, value) = text.split_once(':')?;
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let has_value = value.starts_with(|c: char| !c.is_whitespace() && !"/\\".contains(c));
    (is_name && has_value).then_some(name)
}

/// Detects errors inside quotes.
fn in_quotes(Line { number, .. }: Line<'_>, told: &str) -> Option<String> {
    if told.contains("escape") || told.contains("hexadecimal") {
        return Some(format!(
            "line {number}: a backslash in double quotes starts an escape sequence; use single quotes, or write `\\\\`"
        ));
    }
    let (_, opened) = told.split_once("quoted scalar at ")?;
    Some(format!("the quote at {opened} is never closed"))
}

/// Detects text after a closing quote.
fn behind_quotes(Line { number, text }: Line<'_>) -> Option<String> {
    let value = text.split_once(": ").map_or(text, |(_, value)| value);
    let value = value.trim_start().trim_start_matches("- ");
    let quote = value.chars().next().filter(|first| matches!(first, '"' | '\''))?;
    let (_, behind) = value[1..].split_once(quote)?;
    behind
        .trim_start()
        .starts_with(char::is_alphanumeric)
        .then(|| format!("line {number}: text follows the closing quote; inside single quotes, write `'` as `''`"))
}

/// `value: a: b`.
fn colon_in_value(Line { number, text }: Line<'_>, told: &str) -> Option<String> {
    let (_, value) = text.split_once(": ").filter(|_| told.contains("mapping values"))?;
    let value = value.trim();
    (value.contains(": ") || value.ends_with(':')).then(|| {
        format!("line {number}: `{}` contains a colon followed by a space; put it in quotes", shortened(value))
    })
}

/// `name web`.
fn without_colon(lines: &[&str], told: &str) -> Option<String> {
    let (_, begun) = told.split_once("expected ':'")?.1.rsplit_once("simple key at line ")?;
    let number: usize = begun.split(' ').next()?.parse().ok()?;
    let text = lines.get(number.checked_sub(1)?)?.trim();
    Some(format!("line {number}, `{}`, is not a field: expected a colon followed by a space", shortened(text)))
}

/// Detects a line that is not aligned with its siblings.
fn out_of_line(line: Line<'_>, above: Line<'_>, column: usize, told: &str) -> Option<String> {
    let Line { number, text } = line;
    if let Some(closing) = text.chars().nth(column.saturating_sub(1)).filter(|c| matches!(c, '}' | ']')) {
        let is_over = told.contains("<document start>") || told.contains("expected key");
        return is_over.then(|| format!("line {number} has an unmatched `{closing}`"));
    }
    let riddles = ["<document start>", "mapping values", "expected key", "'-' indicator"];
    let is_one = riddles.into_iter().any(|riddle| told.contains(riddle));
    (is_one && above.number > 0 && !text.trim().is_empty()).then(|| {
        format!(
            "line {number}, `{}`, is not aligned with the lines above it: the fields of a map must start in the same column",
            shortened(text.trim())
        )
    })
}

/// The prefixes of the scalars tagged `!!binary`, which the parser returns undecoded.
pub(crate) fn marked_binary(text: &str) -> BTreeSet<&str> {
    text.split("!!binary")
        .skip(1)
        .map(|rest| base64_beginning(rest.trim_start_matches(|c: char| c.is_whitespace() || "|>-\"'".contains(c))))
        .filter(|beginning| !beginning.is_empty())
        .collect()
}

/// The first characters of a base64 string: enough to distinguish it from others.
pub(crate) fn base64_beginning(text: &str) -> &str {
    const LEN: usize = 12;
    let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/' | b'=');
    &text[..text.bytes().take(LEN).take_while(is_part).count()]
}
