//! Reads `.env` files. Pure.
//!
//! A file that Docker Compose and python-dotenv read alike has the same values here. Where the two differ, this reader
//! follows Compose, unless that would silently damage a password:
//!
//! - `$NAME` without braces is expanded only if an earlier line sets `NAME`, and otherwise stays as it is.
//! - `$$` is an error, because it is one `$` to Compose and two to python-dotenv.
//!
//! Both tools also expand the variables of their own process. This reader does not, so that a file gives the same
//! revision on every host. `${NAME}` without an earlier `NAME` or a default is therefore an error. `${NARUN_*}` is kept
//! for the node to expand.
//!
//! An error gives a line number and never any text of the file, because any line may be part of a secret.

use std::collections::BTreeMap;

use crate::mistake::{MISTAKES_MAX, Mistake, Mistakes};

/// Maximum total size of the values, in bytes. Each line can double the size of the one before it.
const VALUES_LEN_MAX: usize = 4 << 20;

/// Maximum depth of `${A:-${B:-...}}`, which is read recursively.
const NESTING_MAX: usize = 16;

/// The variables of a `.env` file, in the order of their first assignments. The last assignment of a name wins.
pub fn parse(text: &str) -> Result<Vec<(String, String)>, Mistakes> {
    let mut variables = Variables::default();
    each(text, |_, assignment| variables.assign(&assignment).map_err(|error| error.to_string()))?;
    Ok(variables.list)
}

/// Calls `visit` with each assignment and the number of its line.
pub(crate) fn each(
    text: &str,
    mut visit: impl FnMut(usize, Assignment<'_>) -> Result<(), String>,
) -> Result<(), Mistakes> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut mistakes = Vec::new();
    let (mut rest, mut line) = (text.as_str(), 1);
    while !rest.is_empty() && mistakes.len() <= MISTAKES_MAX {
        // Files that were concatenated keep their byte order marks.
        let (assignment, after) = statement(rest.strip_prefix('\u{feff}').unwrap_or(rest));
        let assignment = assignment.map_err(|error| error.to_string());
        if let Err(error) = assignment.and_then(|found| found.map_or(Ok(()), |found| visit(line, found))) {
            mistakes.push(Mistake::new("", format!("line {line}: {error}")));
        }
        line += rest[..rest.len() - after.len()].matches('\n').count();
        rest = after;
    }
    Mistakes::check(mistakes)
}

/// Whether a variable probably holds a password, a token or a key.
pub fn looks_secret(name: &str, value: &str) -> bool {
    const ENDINGS: [&str; 8] =
        ["PASSWORD", "PASSWD", "PASSPHRASE", "SECRET", "TOKEN", "APIKEY", "CREDENTIALS", "KEY_BASE"];
    const LAST_WORDS: [&str; 6] = ["KEY", "PASS", "PW", "PWD", "SALT", "DSN"];
    // Keys that are rotated are often numbered.
    let name = name.trim_end_matches(|it: char| it.is_ascii_digit() || it == '_').to_ascii_uppercase();
    let last = name.rsplit(['_', '.', '-']).next().unwrap_or_default();
    let is_named_so = ENDINGS.iter().any(|ending| name.ends_with(ending)) || LAST_WORDS.contains(&last);
    let authority = value.split_once("://").and_then(|(_, rest)| rest.split('/').next());
    let has_password = authority.and_then(|text| text.rsplit_once('@')).is_some_and(|(user, _)| user.contains(':'))
        || value.split([';', ' ', '&', '?']).any(|it| it.to_ascii_lowercase().starts_with("password="));
    !value.is_empty() && (is_named_so && !name.contains("PUBLIC") || has_password || value.contains("PRIVATE KEY-----"))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
enum SyntaxError {
    #[error("expected `NAME=value`; a value of several lines needs quotes")]
    NoAssignment,
    #[error("the quote is never closed")]
    OpenQuote,
    #[error("text follows the closing quote; write a quote inside the value as `\\\"` or `\\'`")]
    AfterQuote,
    #[error("`${{` does not start a form such as `${{NAME}}` or `${{NAME:-default}}`; single quotes keep it as it is")]
    Braces,
    #[error(
        "the value refers to a variable that no earlier line sets; set it, give a default as in `${{NAME:-default}}`, \
         or use single quotes"
    )]
    Unset,
    #[error("tools disagree whether `$$` is one `$` or two; put the exact value in single quotes")]
    TwoDollars,
    #[error("defaults are nested more than {NESTING_MAX} deep")]
    TooDeep,
    #[error("the values are longer than {VALUES_LEN_MAX} bytes together")]
    TooLong,
    #[error("the value contains a NUL character, which cannot be passed to a program")]
    Nul,
}

/// `NAME=value`, before escapes and variables are replaced.
pub(crate) struct Assignment<'a> {
    pub(crate) name: &'a str,
    pub(crate) quote: Option<char>,
    /// `None` for a name alone, which asks for the variable of the calling process.
    pub(crate) written: Option<&'a str>,
}

/// Reads one line, or several if a quoted value spans them. Also returns the text after them.
fn statement(text: &str) -> (Result<Option<Assignment<'_>>, SyntaxError>, &str) {
    let (_, next) = first_line(text);
    let start = text.trim_start_matches(is_blank);
    let exported = start.strip_prefix("export").filter(|rest| rest.starts_with(is_blank));
    let start = exported.map_or(start, |rest| rest.trim_start_matches(is_blank));
    let (name, rest) = start.split_at(start.find(|c: char| !is_in_name(c)).unwrap_or(start.len()));
    if is_end(rest) {
        return (Ok((!name.is_empty()).then_some(Assignment { name, quote: None, written: None })), next);
    }
    let rest = rest.trim_start_matches(is_blank);
    let value = rest.strip_prefix('=').or_else(|| rest.strip_prefix(": ")).filter(|_| !name.is_empty());
    let Some(value) = value else { return (Err(SyntaxError::NoAssignment), next) };
    let trimmed = value.trim_start_matches(is_blank);
    let Some(quote) = trimmed.chars().next().filter(|c| matches!(c, '"' | '\'')) else {
        let (line, _) = first_line(value);
        let comment = line.match_indices('#').map(|(at, _)| at).find(|at| line[..*at].ends_with(is_blank));
        let written = Some(line[..comment.unwrap_or(line.len())].trim());
        return (Ok(Some(Assignment { name, quote: None, written })), next);
    };
    let inside = &trimmed[1..];
    let mut is_escaped = false;
    let end = inside.find(|c: char| {
        let closes = c == quote && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        closes
    });
    let Some(end) = end else { return (Err(SyntaxError::OpenQuote), "") };
    let after = &inside[end + 1..];
    let assignment = Assignment { name, quote: Some(quote), written: Some(&inside[..end]) };
    (if is_end(after) { Ok(Some(assignment)) } else { Err(SyntaxError::AfterQuote) }, first_line(after).1)
}

fn first_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

fn is_blank(c: char) -> bool {
    c.is_whitespace() && c != '\n'
}

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '.' | '-' | '[' | ']')
}

/// Whether the line contains nothing more than a comment.
fn is_end(text: &str) -> bool {
    matches!(text.trim_start_matches(is_blank).chars().next(), None | Some('\n' | '#'))
}

/// Splits off the name after `$` or `${`.
fn referenced(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()))
}

/// The character that a backslash and `c` stand for in double quotes.
pub(crate) fn escape(c: char) -> Option<char> {
    Some(match c {
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'a' => '\x07',
        'b' => '\x08',
        'v' => '\x0b',
        'f' => '\x0c',
        '\\' | '"' | '\'' | '$' => c,
        _ => return None,
    })
}

/// The variables that have been read so far.
#[derive(Default)]
struct Variables {
    list: Vec<(String, String)>,
    positions: BTreeMap<String, usize>,
    /// The total size of all assignments, including failed ones.
    spent: usize,
}

impl Variables {
    fn get(&self, name: &str) -> Option<&str> {
        self.positions.get(name).map(|position| self.list[*position].1.as_str())
    }

    fn assign(&mut self, assignment: &Assignment<'_>) -> Result<(), SyntaxError> {
        let Assignment { name, quote, written: Some(written) } = *assignment else { return Ok(()) };
        let mut value = String::new();
        let read = match quote {
            Some('\'') => {
                value = written.replace("\\'", "'");
                Ok(())
            }
            _ => self.expand(written, quote.is_some(), 0, &mut value),
        };
        self.spent += value.len();
        let read = read.and(if value.contains('\0') { Err(SyntaxError::Nul) } else { Ok(()) });
        // A failed assignment is kept too, so that references to it are not reported as further errors.
        match self.positions.get(name) {
            Some(position) => self.list[*position].1 = value,
            None => {
                self.positions.insert(name.to_owned(), self.list.len());
                self.list.push((name.to_owned(), value));
            }
        }
        read
    }

    /// Appends `text` to `value`, with its variables replaced.
    fn expand(&self, mut text: &str, has_escapes: bool, depth: usize, value: &mut String) -> Result<(), SyntaxError> {
        if depth > NESTING_MAX {
            return Err(SyntaxError::TooDeep);
        }
        while let Some(first) = text.chars().next() {
            text = &text[first.len_utf8()..];
            match (first, text.chars().next()) {
                ('\\', Some(second)) if has_escapes && let Some(meant) = escape(second) => {
                    value.push(meant);
                    text = &text[1..];
                }
                ('$', Some('$')) => return Err(SyntaxError::TwoDollars),
                ('$', Some('{')) => text = self.braces(&text[1..], has_escapes, depth, value)?,
                ('$', _) if let Some(known) = self.get(referenced(text).0) => {
                    value.push_str(known);
                    text = referenced(text).1;
                }
                _ => value.push(first),
            }
            if self.spent + value.len() > VALUES_LEN_MAX {
                return Err(SyntaxError::TooLong);
            }
        }
        Ok(())
    }

    /// Expands the form that follows `${`, and returns the text after its `}`.
    fn braces<'a>(
        &self,
        text: &'a str,
        has_escapes: bool,
        depth: usize,
        value: &mut String,
    ) -> Result<&'a str, SyntaxError> {
        let (name, rest) = referenced(text);
        let mut open = 1_usize;
        let end = rest.find(|c: char| {
            open = open + usize::from(c == '{') - usize::from(c == '}');
            open == 0
        });
        let end = end.filter(|_| !name.is_empty()).ok_or(SyntaxError::Braces)?;
        let form = &rest[..end];
        // With a colon, an empty variable counts as unset.
        let (operation, known) = match form.strip_prefix(':') {
            Some(operation) => (operation, self.get(name).filter(|known| !known.is_empty())),
            None => (form, self.get(name)),
        };
        match (operation.chars().next(), known) {
            (None, _) if !form.is_empty() => return Err(SyntaxError::Braces),
            (None | Some('-' | '?'), Some(known)) => value.push_str(known),
            (None, None) if name.starts_with("NARUN_") => value.push_str(&format!("${{{name}}}")),
            (None | Some('?'), None) => return Err(SyntaxError::Unset),
            (Some('-'), None) | (Some('+'), Some(_)) => self.expand(&operation[1..], has_escapes, depth + 1, value)?,
            (Some('+'), None) => {}
            (Some(_), _) => return Err(SyntaxError::Braces),
        }
        Ok(&rest[end + 1..])
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The value of `A`.
    fn value(text: &str) -> String {
        let variables = parse(text).unwrap_or_else(|mistakes| panic!("{text:?}: {mistakes}"));
        variables.into_iter().find(|(name, _)| name == "A").unwrap_or_else(|| panic!("{text:?} sets no `A`")).1
    }

    #[test]
    fn values_are_those_of_compose_and_python_dotenv() {
        for (text, wanted) in [
            ("A=b", "b"),
            ("\u{feff}A=b\r\nB=c\r\n", "b"),
            ("B=c\n\u{feff}A=b", "b"),
            ("A='\n\u{feff}'", "\n\u{feff}"),
            ("# note\n\n  export\tA = b c  \n", "b c"),
            ("exported=1\nexport=2\nA=${exported}${export}", "12"),
            ("A=", ""),
            ("A= # note", ""),
            ("A=#fff", "#fff"),
            ("A=b#c # note", "b#c"),
            ("A=b=c==", "b=c=="),
            ("A=it's \"so\"", "it's \"so\""),
            (r"A=C:\new\table", r"C:\new\table"),
            ("A=' b # c ' # note", " b # c "),
            (r"A='it\'s\n'", r"it's\n"),
            (r#"A="a\tb\n\"c\" \\ \d""#, "a\tb\n\"c\" \\ \\d"),
            (r#"A="ends in \\""#, "ends in \\"),
            ("A=\"one\r\n# two\r\nB=three\"\r\n", "one\n# two\nB=three"),
            ("A='one\n\ntwo'", "one\n\ntwo"),
            ("A=größe", "größe"),
            ("A=1\nA=${A}2", "12"),
            ("B=b\nA=\"${B}/${C:-c d}\"", "b/c d"),
            ("B\nA=${B:-unset}", "unset"),
            ("A=5$ and $", "5$ and $"),
        ] {
            assert_eq!(value(text), wanted, "{text:?}");
        }
    }

    #[test]
    fn compose_decides_where_the_two_differ() {
        for (text, wanted) in [
            ("B=b\nA='${B} $$ \\\\'", "${B} $$ \\\\"),
            ("B=b\nA=$B/c", "b/c"),
            ("B=b\nA=\"\\${B}\"", "${B}"),
            ("B=\nA=${B:-empty},${B-unset},${C-unset}", "empty,,unset"),
            ("B=b\nA=${B:+set}${C:+unset}${B:?needed}", "setb"),
            ("B=b\nA=${C:-${D:-${B}}}", "b"),
            ("A: b", "b"),
        ] {
            assert_eq!(value(text), wanted, "{text:?}");
        }
    }

    #[test]
    fn a_dollar_in_a_password_and_the_variables_of_narun_are_kept() {
        assert_eq!(value("A=$2b$12$abc"), "$2b$12$abc");
        assert_eq!(value("A=0.0.0.0:${NARUN_PORT_HTTP}"), "0.0.0.0:${NARUN_PORT_HTTP}");
    }

    #[test]
    fn a_repeated_name_keeps_its_position_and_takes_the_last_value() {
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(parse("Z=1\nA=2\nZ=3").unwrap(), [pair("Z", "3"), pair("A", "2")]);
    }

    #[test]
    fn errors_name_the_line_and_show_nothing_of_it() {
        for (text, wanted) in [
            ("hunter2 and more", "line 3: expected `NAME=value`"),
            ("=hunter2", "line 3: expected `NAME=value`"),
            ("A=\"hunter2\nB=c", "line 3: the quote is never closed"),
            ("A='hunter2'x", "line 3: text follows the closing quote"),
            ("A=${hunter2", "line 3: `${` does not start"),
            ("A=${hunter2:}", "line 3: `${` does not start"),
            ("A=${hunter2}\nB=${A}", "line 3: the value refers to a variable that no earlier line sets"),
            ("A=${B:?hunter2}", "line 3: the value refers to"),
            ("A=hunter2$$", "line 3: tools disagree"),
            ("A=hunter2\0", "line 3: the value contains a NUL"),
        ] {
            let mistakes = parse(&format!("FIRST='two\nlines'\n{text}")).unwrap_err().to_string();
            assert!(mistakes.starts_with(wanted) && mistakes.lines().count() == 1, "{text:?}: {mistakes}");
            assert!(!mistakes.contains("hunter2"), "{mistakes}");
        }
    }

    #[test]
    fn a_short_file_cannot_exhaust_memory_or_the_stack() {
        let doubling = format!("A=x\n{}", "A=${A}${A}\n".repeat(64));
        assert!(parse(&doubling).unwrap_err().to_string().contains("longer than"));
        let nested = format!("A={}{}", "${B:-".repeat(10_000), "}".repeat(10_000));
        assert!(parse(&nested).unwrap_err().to_string().contains("nested"));
    }

    #[test]
    fn passwords_are_recognized_by_name_or_by_form() {
        for (name, value, is_secret) in [
            ("PGPASSWORD", "x", true),
            ("secret_key", "x", true),
            ("DATABASE_URL", "postgres://app:x@db/shop", true),
            ("DATABASE_URL", "postgres://app@db:5432/shop", false),
            ("DB_PASSWORD", "", false),
            ("PASSWORD_MIN_LENGTH", "8", false),
            ("STRIPE_PUBLIC_KEY", "x", false),
            ("MONKEY", "x", false),
        ] {
            assert_eq!(looks_secret(name, value), is_secret, "{name}={value}");
        }
    }

    proptest! {
        #[test]
        fn any_value_survives_double_quotes(wanted in "[^\0]{0,40}") {
            let escaped = wanted.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$").replace('\r', "\\r");
            prop_assert_eq!(value(&format!("A=\"{escaped}\"\n")), wanted);
        }

        #[test]
        fn any_text_gives_unique_names_or_errors_with_lines(text in "[Aé=:'\"\\\\${}#+? \n\r-]{0,40}") {
            match parse(&text) {
                Ok(variables) => {
                    let unique: BTreeMap<_, _> = variables.iter().cloned().collect();
                    prop_assert_eq!(unique.len(), variables.len());
                }
                Err(mistakes) => prop_assert!(mistakes.iter().all(|one| one.message.starts_with("line "))),
            }
        }
    }
}
