//! Lenient JSON, with the comments and trailing commas that editors allow. Pure.

/// Lenient JSON converted to strict JSON.
pub(crate) struct Strict {
    /// Everything that is not JSON is replaced by spaces, so that errors have the right line and column.
    pub(crate) text: String,
    /// Whether there was a `//` or `/*` comment, which means that the text cannot be YAML.
    pub(crate) has_comments: bool,
    /// The numbers as they were written, in order.
    pub(crate) numbers: Vec<String>,
}

/// Converts `text` to strict JSON, if it starts like a JSON object: with `{` and a quoted name.
pub(crate) fn strict(text: &str) -> Option<Strict> {
    if !text.trim_start().starts_with(['{', '/', '#']) {
        return None;
    }
    let mut bytes = text.as_bytes().to_vec();
    let mut numbers = Vec::new();
    let mut has_comments = false;
    // The last byte outside whitespace and comments, and its position if it is a comma after an entry.
    let (mut last, mut comma) = (b'{', None);
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        let end = match byte {
            b'"' => string_end(&bytes, at),
            b'#' | b'/' if byte == b'#' || is_comment(&bytes, at) => {
                let end = comment_end(&bytes, at);
                for byte in bytes[at..end].iter_mut().filter(|byte| !matches!(**byte, b'\n' | b'\r')) {
                    *byte = b' ';
                }
                // `#` comments are also valid in YAML, so they do not rule it out.
                has_comments |= byte == b'/';
                at = end;
                continue;
            }
            b'-' | b'0'..=b'9' => {
                let is_part = |byte: &u8| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E');
                let end = at + bytes[at..].iter().take_while(|byte| is_part(byte)).count();
                numbers.push(text[at..end].to_owned());
                end
            }
            _ => at + 1,
        };
        if !byte.is_ascii_whitespace() {
            if let (b'}' | b']', Some(comma)) = (byte, comma) {
                bytes[comma] = b' ';
            }
            comma = (byte == b',' && !matches!(last, b'{' | b'[' | b',')).then_some(at);
            last = byte;
        }
        at = end;
    }
    let text = String::from_utf8(bytes).ok()?;
    let is_object = text.trim_start().strip_prefix('{').is_some_and(|rest| rest.trim_start().starts_with('"'));
    is_object.then_some(Strict { text, has_comments, numbers })
}

/// The end of the string that starts at `at`.
fn string_end(bytes: &[u8], at: usize) -> usize {
    let mut end = at + 1;
    while let Some(byte) = bytes.get(end) {
        match byte {
            b'\\' => end += 2,
            b'"' => return end + 1,
            _ => end += 1,
        }
    }
    bytes.len()
}

/// Whether a comment starts at this `/`. YAML has unquoted strings, such as `http://host`.
fn is_comment(bytes: &[u8], at: usize) -> bool {
    let within_a_word = at.checked_sub(1).is_some_and(|before| matches!(bytes[before], b':' | b'/' | b'a'..=b'z'));
    matches!(bytes.get(at + 1), Some(b'/' | b'*')) && !within_a_word
}

fn comment_end(bytes: &[u8], at: usize) -> usize {
    let rest = &bytes[at..];
    let len = match rest.get(1) {
        Some(b'*') => rest.get(2..).and_then(|rest| rest.windows(2).position(|pair| pair == b"*/")).map(|len| len + 4),
        _ => rest.iter().position(|byte| *byte == b'\n'),
    };
    at + len.unwrap_or(rest.len())
}
