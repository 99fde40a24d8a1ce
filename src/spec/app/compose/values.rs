//! Parses the command lines, durations and sizes of Compose. Pure.

/// The words of a command line.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Words {
    pub(super) words: Vec<String>,
    /// The shell operator at which Compose stops reading, if there is one.
    pub(super) cut_at: Option<char>,
}

/// Splits a command line as Compose does: with quotes and backslashes, but without a shell. Returns `None` if a quote
/// is not closed, or if a parenthesis is not quoted.
pub(super) fn split(line: &str) -> Option<Words> {
    let (mut words, mut word, mut cut_at) = (Vec::new(), None::<String>, None);
    // The character that ends the current quotation. Backticks and `$(...)` keep their delimiters.
    let mut closing = None;
    let mut rest = line.chars();
    while let Some(c) = rest.next() {
        let kept = match (c, closing) {
            ('\\', Some('`' | ')')) => {
                word.get_or_insert_default().push(c);
                Some(rest.next()?)
            }
            ('\\', _) if closing != Some('\'') => Some(match rest.next()? {
                'n' => '\n',
                't' => '\t',
                other => other,
            }),
            (_, Some(end)) if c == end => {
                closing = None;
                matches!(c, '`' | ')').then_some(c)
            }
            (_, Some(_)) => Some(c),
            ('\'' | '"' | '`', None) => {
                closing = Some(c);
                (c == '`').then_some(c)
            }
            ('(', None) if word.as_ref().is_some_and(|word| word.ends_with('$')) => {
                closing = Some(')');
                Some(c)
            }
            ('(' | ')', None) => return None,
            (' ' | '\t' | '\r' | '\n', None) => {
                words.extend(word.take());
                continue;
            }
            (';' | '&' | '|' | '<' | '>', None) => {
                // As in `2>file`.
                word = word.filter(|word| c != '>' || !word.bytes().all(|byte| byte.is_ascii_digit()));
                cut_at = Some(c);
                break;
            }
            (_, None) => Some(c),
        };
        word.get_or_insert_default().extend(kept);
    }
    words.extend(word);
    closing.is_none().then_some(Words { words, cut_at })
}

/// Splits off a decimal number.
fn number(text: &str) -> Option<(f64, &str)> {
    let (digits, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    Some((digits.parse().ok()?, rest))
}

/// A duration such as `1m30s`, rounded up to seconds.
pub(super) fn seconds(mut text: &str) -> Option<u64> {
    let mut nanoseconds = 0.0;
    while !text.is_empty() && (text != "0" || nanoseconds > 0.0) {
        let (count, rest) = number(text)?;
        let (unit, rest) = rest.split_at(rest.find(|c: char| !c.is_alphabetic()).unwrap_or(rest.len()));
        nanoseconds += count
            * match unit {
                "ns" => 1.0,
                "us" | "µs" => 1e3,
                "ms" => 1e6,
                "s" => 1e9,
                "m" => 60e9,
                "h" => 3_600e9,
                "d" => 86_400e9,
                _ => return None,
            };
        text = rest;
    }
    Some((nanoseconds.round() / 1e9).ceil() as u64)
}

/// A size such as `1.5g`, rounded up to mebibytes. All units are powers of 1024, and the default is bytes.
pub(super) fn mebibytes(text: &str) -> Option<u64> {
    let (count, unit) = number(text)?;
    let unit = unit.trim_start().to_ascii_lowercase();
    let prefix = unit.strip_suffix("ib").filter(|it| !it.is_empty()).or(unit.strip_suffix('b')).unwrap_or(&unit);
    let power = ["", "k", "m", "g", "t", "p"].iter().zip(-2..).find(|(known, _)| **known == prefix)?.1;
    Some((count * 1024_f64.powi(power)).ceil() as u64)
}
