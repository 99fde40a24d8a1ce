//! Finds the parts of a secret's value that are secret by themselves. Pure.
//!
//! A program that reads a key, a credentials file or a connection string prints its parts more often than the whole.
//! Ordinary settings such as `level: info` are not selected, because they would be redacted everywhere.

use serde_json::Value;

/// Words of this length are more likely tokens than settings.
const TOKEN_LEN_MIN: usize = 16;

/// Words in the names of settings that hold credentials.
const CREDENTIAL_NAMES: [&str; 9] =
    ["pass", "password", "passwd", "pwd", "secret", "token", "key", "credential", "auth"];

/// The endings of names that a space separates from a credential, as in `.netrc`, `redis.conf` and HTTP headers.
const NAMES_BEFORE_SPACE: [&str; 5] = ["pass", "password", "passwd", "bearer", "basic"];

/// The start and end of the delimiter lines of a PEM file.
const DELIMITER: &str = "-----";

/// The limit on JSON documents inside the strings of JSON documents.
const NESTING_MAX: usize = 3;

/// The length at which a credential inside a line is cut, in bytes. It keeps the work linear in the line's length.
const CREDENTIAL_LEN_MAX: usize = 4096;

/// The secret parts of a value.
#[derive(Default, Debug)]
pub(crate) struct Parts {
    /// Lines of keys, and words that look like tokens.
    pub(crate) lines: Vec<Vec<u8>>,
    /// Passwords and tokens that their context identifies. Programs also print these in encoded forms.
    pub(crate) credentials: Vec<String>,
}

impl Parts {
    pub(crate) fn of(value: &[u8]) -> Self {
        let mut parts = Self::default();
        parts.add(value, NESTING_MAX);
        parts
    }

    fn add(&mut self, value: &[u8], nesting: usize) {
        let lines: Vec<&[u8]> = value.trim_ascii().split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).collect();
        let is_delimiter = |line: &[u8]| line.starts_with(DELIMITER.as_bytes());
        let is_pem = lines.iter().any(|line| is_delimiter(line));
        for line in lines.iter().copied().filter(|line| !is_delimiter(line)) {
            match (is_pem, lines.len()) {
                (true, _) => self.lines.push(line.to_vec()),
                (false, 1) => {}
                (false, _) => self.add_setting(line),
            }
        }
        for line in lines.iter().filter_map(|line| std::str::from_utf8(line).ok()) {
            // A key on one line, with escaped line breaks, as in `.env` files. `echo` expands them.
            if line.contains(DELIMITER) && line.contains("\\n") {
                let pieces = line.split("\\n").map(|piece| piece.trim_end_matches("\\r"));
                self.lines.extend(pieces.filter(|piece| !piece.contains(DELIMITER)).map(Vec::from));
            }
            if !line.starts_with('#') {
                let found = named_credentials(line).chain(url_passwords(line)).chain(pgpass_password(line));
                self.credentials.extend(found.map(str::to_owned));
            }
            self.credentials.extend(url_passwords(line).filter_map(percent_decoded));
        }
        if let (Some(nesting), Ok(json @ (Value::Object(_) | Value::Array(_)))) =
            (nesting.checked_sub(1), serde_json::from_slice(value))
        {
            self.add_json("", &json, nesting);
        }
    }

    /// Adds the value of a `name: value` or `name=value` line, or a line that is a single token.
    fn add_setting(&mut self, line: &[u8]) {
        let cut = line.iter().position(|byte| matches!(byte, b':' | b'='));
        let (name, value) = cut.map_or((&b""[..], line), |cut| (&line[..cut], &line[cut + 1..]));
        let is_quote = |byte: &u8| matches!(byte, b'"' | b'\'' | b',' | b' ' | b'\t');
        let begin = value.iter().position(|byte| !is_quote(byte)).unwrap_or(value.len());
        let end = value.iter().rposition(|byte| !is_quote(byte)).map_or(begin, |last| last + 1);
        if is_token(&value[begin..end]) || names_credential(&String::from_utf8_lossy(name)) {
            self.lines.push(value[begin..end].to_vec());
        }
        // A line of base64 that ends with padding.
        if value.iter().all(|byte| *byte == b'=') && is_token(name) {
            self.lines.push(name.to_vec());
        }
    }

    /// Adds the strings of a JSON document, without their escapes. `name` is the innermost key.
    fn add_json(&mut self, name: &str, json: &Value, nesting: usize) {
        match json {
            Value::Object(fields) => fields.iter().for_each(|(name, value)| self.add_json(name, value, nesting)),
            Value::Array(items) => items.iter().for_each(|item| self.add_json(name, item, nesting)),
            Value::String(text) => {
                self.add(text.as_bytes(), nesting);
                let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(DELIMITER));
                match names_credential(name) {
                    true => self.credentials.extend(lines.map(str::to_owned)),
                    false => self.lines.extend(lines.filter(|line| is_token(line.as_bytes())).map(Vec::from)),
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
}

fn is_token(word: &[u8]) -> bool {
    word.len() >= TOKEN_LEN_MIN && !word.contains(&b' ')
}

fn names_credential(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    CREDENTIAL_NAMES.iter().any(|word| name.contains(word))
}

/// The values that follow the name of a credential anywhere in a line: `password=x`, `"token": "x"`, `<key>x</key>` or
/// `password x`.
fn named_credentials(line: &str) -> impl Iterator<Item = &str> {
    let ends = line.char_indices().filter(|(_, c)| matches!(c, '=' | ':' | '>' | ' ' | '\t' | '"' | '\''));
    ends.filter_map(|(end, _)| value_after(&line[..end], &line[end..])).flatten()
}

/// The value at the start of `rest`, if `before` ends with the name of a credential. An unquoted value may or may not
/// end at punctuation, so both readings are returned.
fn value_after<'a>(before: &str, rest: &'a str) -> Option<[&'a str; 2]> {
    let ends_with = |names: &[&str]| {
        let tail = |name: &str| before.len().checked_sub(name.len()).and_then(|start| before.get(start..));
        names.iter().any(|name| tail(name).is_some_and(|tail| tail.eq_ignore_ascii_case(name)))
    };
    let (is_named, allows_space) = (ends_with(&CREDENTIAL_NAMES), ends_with(&NAMES_BEFORE_SPACE));
    if !is_named && !allows_space {
        return None;
    }
    let value = match rest.strip_prefix(['"', '\'']).unwrap_or(rest).trim_start().strip_prefix(['=', ':', '>']) {
        Some(value) if is_named => value.trim_start(),
        None if allows_space && rest.starts_with([' ', '\t']) => rest.trim_start(),
        _ => return None,
    };
    let value = &value[..value.floor_char_boundary(CREDENTIAL_LEN_MAX)];
    if let Some(quote) = value.chars().next().filter(|c| matches!(c, '"' | '\'')) {
        return Some([value[1..].split(quote).next().filter(|quoted| !quoted.starts_with(DELIMITER))?; 2]);
    }
    let word = value.split_whitespace().next().filter(|word| !word.starts_with(DELIMITER))?;
    Some([word, word.split([';', '&', ',', '<', '"', '\'']).next()?])
}

/// The passwords in the URLs of a line, and tokens that are given as the user name.
fn url_passwords(line: &str) -> impl Iterator<Item = &str> {
    line.split("://").skip(1).filter_map(|rest| {
        let (user, _) = rest.split(['/', ' ', '"']).next()?.rsplit_once('@')?;
        user.split_once(':').map(|(_, password)| password).or(is_token(user.as_bytes()).then_some(user))
    })
}

/// The password in a line of `.pgpass`: `host:port:database:user:password`.
fn pgpass_password(line: &str) -> Option<&str> {
    match line.splitn(5, ':').collect::<Vec<_>>()[..] {
        [host, port, _, _, password] if !host.contains(' ') && (port == "*" || port.parse::<u16>().is_ok()) => {
            Some(password)
        }
        _ => None,
    }
}

/// Decodes `%XX`. `None` if the text has no valid escapes.
fn percent_decoded(text: &str) -> Option<String> {
    let decoded = percent_encoding::percent_decode_str(text).decode_utf8().ok()?;
    (decoded != text).then(|| decoded.into_owned())
}
