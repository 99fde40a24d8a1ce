//! What editors and shells add to the value of a secret. Pure.

use zeroize::Zeroizing;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Characters that come with text copied from a web page or a chat: the no-break and zero-width spaces.
const INVISIBLE: [char; 4] = ['\u{a0}', '\u{200b}', '\u{2060}', BYTE_ORDER_MARK];

/// Strips the line endings and byte order mark from single-line text. Multi-line text, such as a key, and binary values
/// are unchanged.
pub(super) fn cleaned(value: Zeroizing<Vec<u8>>) -> Zeroizing<Vec<u8>> {
    let Some(text) = as_text(&value) else { return value };
    let line = text.trim_start_matches(BYTE_ORDER_MARK).trim_end_matches(is_line_end);
    if line.contains(is_line_end) { value } else { line.as_bytes().to_vec().into() }
}

/// The traits of a value that programs are likely to reject, to follow "the value". They do not reveal its content.
pub(super) fn oddities(value: &[u8]) -> Vec<&'static str> {
    if is_utf16(value) {
        return vec!["is UTF-16 text; most programs expect UTF-8"];
    }
    let Some(text) = as_text(value) else { return Vec::new() };
    let is_line = !text.contains(is_line_end);
    let is_quoted = |quote: char| text.strip_prefix(quote).is_some_and(|rest| rest.ends_with(quote));
    let is_key = text.contains("-----BEGIN ");
    let checks = [
        (!is_line && text.starts_with(BYTE_ORDER_MARK), "starts with a byte order mark; save it as UTF-8 without BOM"),
        (text.contains("\r\n"), "has Windows line endings (CRLF), which OpenSSH and shells reject"),
        (is_key && !is_line && text.ends_with("-----"), "has no final newline, which OpenSSH requires in a key"),
        (is_line && text.starts_with("-----BEGIN "), "is a PEM block without line breaks"),
        (is_line && text.trim_matches([' ', '\t']) != text, "starts or ends with a space or tab"),
        (is_line && text.contains(INVISIBLE), "contains an invisible character, such as a no-break space"),
        (is_line && (is_quoted('"') || is_quoted('\'')), "is enclosed in quotes"),
    ];
    checks.into_iter().filter(|(applies, _)| *applies).map(|(_, oddity)| oddity).collect()
}

fn is_line_end(c: char) -> bool {
    matches!(c, '\n' | '\r')
}

/// The value as text, unless it is binary.
fn as_text(value: &[u8]) -> Option<&str> {
    std::str::from_utf8(value)
        .ok()
        .filter(|text| !text.contains(|c: char| c.is_control() && c != '\t' && !is_line_end(c)))
}

/// Whether the value is mostly ASCII in UTF-16, as `>` writes it in Windows PowerShell. A random key can start with the
/// same two bytes.
fn is_utf16(value: &[u8]) -> bool {
    let has_mark = matches!(value, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
    has_mark && value.iter().filter(|byte| **byte == 0).nth(value.len() / 4).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(value: &[u8]) -> Vec<u8> {
        cleaned(value.to_vec().into()).to_vec()
    }

    #[test]
    fn only_a_single_line_is_trimmed() {
        for text in ["pass", "pass\n", "pass\r\n", "pass\n\n", "\u{feff}pass\r\n"] {
            assert_eq!(stored(text.as_bytes()), b"pass", "{text:?}");
        }
        for value in [&b"-----BEGIN\nx\n"[..], b"a\r\nb\r\n", b" pass ", b"\x01key\n", b"\xff\n"] {
            assert_eq!(stored(value), value);
        }
        assert_eq!(stored(b"\n"), b"");
    }

    #[test]
    fn values_as_editors_save_them_get_a_warning() {
        for (value, expected) in [
            (&b"\xff\xfep\0a\0s\0s\0\r\0\n\0"[..], "UTF-16"),
            (b"\xef\xbb\xbfa\nb\n", "byte order mark"),
            (b"-----BEGIN KEY-----\r\nx\r\n-----END KEY-----\r\n", "CRLF"),
            (b"-----BEGIN KEY-----\nx\n-----END KEY-----", "final newline"),
            (br"-----BEGIN KEY-----\nx\n-----END KEY-----", "line breaks"),
            (b"pass \r\n", "space"),
            ("pass\u{200b}\n".as_bytes(), "invisible"),
            (b"\"pass\"\n", "quotes"),
        ] {
            let found = oddities(&stored(value));
            assert!(matches!(found[..], [only] if only.contains(expected)), "{expected}: {found:?}");
        }
    }

    #[test]
    fn ordinary_values_get_no_warning() {
        for value in [
            &b"\xef\xbb\xbfcorrect horse\r\n"[..],
            b"-----BEGIN KEY-----\nx\n-----END KEY-----\n",
            br#"{"key": "-----BEGIN KEY-----\nx\n-----END KEY-----\n"}"#,
            b"\xff\xfe\x81\r\n\x07\x00\x99",
            b"\"",
        ] {
            assert_eq!(oddities(&stored(value)), [""; 0], "{value:?}");
        }
    }
}
