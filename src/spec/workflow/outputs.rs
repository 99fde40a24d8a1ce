//! Parses a step's outputs: lines of `name=value`, or a JSON object. Pure.
//!
//! Errors give positions and do not quote malformed text: a fragment of a secret would match no pattern of the
//! redaction.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::recipe::{OUTPUTS_LEN_MAX, OUTPUTS_MAX};
use crate::encoding;

/// Parses a step's output file. The error is human-readable.
pub fn read(bytes: &[u8]) -> Result<BTreeMap<String, String>, String> {
    let text = encoding::decode(bytes).map_err(|error| error.to_string())?;
    let trimmed = text.trim();
    let outputs = match trimmed.chars().next() {
        None => BTreeMap::new(),
        Some('{') => of_json(trimmed)?,
        Some('[') if serde_json::from_str::<Value>(trimmed).is_ok() => {
            return Err("found a JSON array; expected an object, or lines of `name=value`".to_owned());
        }
        Some(_) => of_lines(&text)?,
    };
    if outputs.len() > OUTPUTS_MAX {
        return Err(format!("found {} outputs; the limit is {OUTPUTS_MAX}", outputs.len()));
    }
    if let Some((name, _)) = outputs.iter().find(|(_, value)| value.contains('\0')) {
        return Err(format!("`{name}` contains a NUL character, which cannot be passed to a later step"));
    }
    let len: usize = outputs.iter().map(|(name, value)| name.len() + value.len()).sum();
    if len > OUTPUTS_LEN_MAX {
        return Err(format!("the outputs total {len} bytes; the limit is {OUTPUTS_LEN_MAX}"));
    }
    Ok(outputs)
}

fn of_json(text: &str) -> Result<BTreeMap<String, String>, String> {
    let fields: Map<String, Value> = serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}"))?;
    let output = |(number, (name, value)): (usize, (String, Value))| {
        check_name(&name).map_err(|message| format!("key {}: {message}", number + 1))?;
        let value = match value {
            Value::String(text) => text,
            Value::Null => String::new(),
            other => other.to_string(),
        };
        Ok((name, value))
    };
    fields.into_iter().enumerate().map(output).collect()
}

/// A multi-line value is enclosed in `name<<WORD` and `WORD`.
fn of_lines(text: &str) -> Result<BTreeMap<String, String>, String> {
    let mut outputs = BTreeMap::new();
    let mut lines = text.lines().enumerate();
    while let Some((number, line)) = lines.next() {
        // No name starts with `#`.
        if line.trim().is_empty() || line.trim_start().starts_with('#') {
            continue;
        }
        let wrong = |what: &str| format!("line {}: {what}", number + 1);
        let place = line.find(['=', '<']).ok_or_else(|| wrong("expected `name=value`"))?;
        let (name, rest) = line.split_at(place);
        let name = name.trim();
        check_name(name).map_err(wrong)?;
        let value = match (rest.strip_prefix('='), rest.strip_prefix("<<")) {
            (Some(value), _) => value.to_owned(),
            (None, Some(word)) => {
                let mut value = Vec::new();
                loop {
                    match lines.next() {
                        Some((_, line)) if line.trim_end() == word.trim() => break value.join("\n"),
                        Some((_, line)) => value.push(line),
                        None => return Err(wrong("missing closing line for the word after `<<`")),
                    }
                }
            }
            (None, None) => return Err(wrong("expected `name=value`")),
        };
        outputs.insert(name.to_owned(), value);
    }
    Ok(outputs)
}

pub fn check_name(name: &str) -> Result<(), &'static str> {
    let is_good = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.len() <= 64
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
    if is_good {
        Ok(())
    } else {
        Err("invalid output name: expected at most 64 letters, digits, `_` and `-`, not starting with a digit")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &[u8]) -> Vec<(String, String)> {
        read(text).unwrap().into_iter().collect()
    }

    fn pair(name: &str, value: &str) -> (String, String) {
        (name.to_owned(), value.to_owned())
    }

    #[test]
    fn outputs_are_read_however_they_were_saved() {
        assert_eq!(pairs(b""), []);
        let both = [pair("a", "1"), pair("b", "x=y z")];
        assert_eq!(pairs(b"a=1\nb=x=y z\n"), both);
        assert_eq!(pairs(b"\xef\xbb\xbfa=1\r\n\r\n# about b\r\nb=x=y z\r\n"), both);
        assert_eq!(pairs(b"{\"a\": 1, \"b\": \"x=y z\"}"), both);
        let wide: Vec<u8> = "\u{feff}a=1\r\nb=x=y z".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(pairs(&wide), both);
        assert_eq!(pairs(b"a<<END\none\n\ntwo\nEND\nb=2"), [pair("a", "one\n\ntwo"), pair("b", "2")]);
        assert_eq!(
            pairs(b"{\"a\": {\"x\": [1, null]}, \"b\": true, \"c\": null}"),
            [pair("a", "{\"x\":[1,null]}"), pair("b", "true"), pair("c", ""),]
        );
    }

    #[test]
    fn what_are_no_outputs_is_refused_with_its_reason() {
        for (text, reason) in [
            (&b"[1, 2]"[..], "array"),
            (b"a=1\nsome words\n", "line 2: expected `name=value`"),
            (b"1a=2", "line 1: invalid output name"),
            (b"a<<END\nx", "line 1: missing closing line"),
            (b"{\"a\": ", "invalid JSON"),
            (b"a=\xff\xff", "not UTF-8"),
            (b"a=1\x002", "`a` contains a NUL character"),
        ] {
            let told = read(text).unwrap_err();
            assert!(told.contains(reason), "{}: {told}", String::from_utf8_lossy(text));
        }
        let long = format!("a={}", "x".repeat(OUTPUTS_LEN_MAX));
        assert!(read(long.as_bytes()).unwrap_err().contains("the limit is"));
    }
}
