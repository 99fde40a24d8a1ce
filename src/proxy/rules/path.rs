//! Request paths. Pure.
//!
//! A route must see the same path as the program behind it, or `/public/../admin` would pass the route `/public`. Dot
//! segments are therefore resolved, and the result is both matched and forwarded. All other bytes are forwarded as they
//! arrived, because programs sign paths and use them as keys.

use std::borrow::Cow;

/// Resolves the segments `.` and `..`, including percent-encoded ones (RFC 3986, section 5.2.4).
pub(crate) fn resolve(path: &str) -> Cow<'_, str> {
    if path.split('/').all(|segment| dots(segment).is_none()) {
        return Cow::Borrowed(path);
    }
    let mut kept = Vec::new();
    let mut segments = path.split('/').skip(1).peekable();
    while let Some(segment) = segments.next() {
        let Some(dots) = dots(segment) else {
            kept.push(segment);
            continue;
        };
        if dots == Dots::Parent {
            kept.pop();
        }
        if segments.peek().is_none() {
            kept.push("");
        }
    }
    Cow::Owned(kept.into_iter().flat_map(|segment| ["/", segment]).collect())
}

pub(crate) fn has_parent_segment(path: &str) -> bool {
    path.split('/').any(|segment| dots(segment) == Some(Dots::Parent))
}

/// The path as the most lenient servers read it, if that differs: nginx decodes `%2F` before it splits the path, some
/// frameworks split at backslashes, and servlet containers drop `;parameters`.
pub(crate) fn lenient(path: &str) -> Option<String> {
    if !path.bytes().any(|byte| matches!(byte, b'%' | b'\\' | b';')) {
        return None;
    }
    let slashes = ["\\", "%2F", "%2f", "%5C", "%5c"].iter().fold(path.to_owned(), |path, from| path.replace(from, "/"));
    let segments: Vec<&str> = slashes.split('/').filter_map(|segment| segment.split(';').next()).collect();
    Some(segments.join("/")).filter(|lenient| lenient != path)
}

/// The rest of `path` if it starts with the segments of `prefix`. The rest is empty or starts with `/`. Segments are
/// compared after decoding, and empty segments are skipped.
pub(crate) fn strip<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    strip_by(path, prefix, |byte| byte)
}

/// Whether [`strip`] would succeed if it ignored the case of ASCII letters.
pub(crate) fn starts_in_any_case(path: &str, prefix: &str) -> bool {
    strip_by(path, prefix, |byte| byte.to_ascii_lowercase()).is_some()
}

fn strip_by<'a>(path: &'a str, prefix: &str, fold: impl Fn(u8) -> u8) -> Option<&'a str> {
    let mut rest = path;
    for wanted in prefix.split('/').filter(|segment| !segment.is_empty()) {
        rest = rest.trim_start_matches('/');
        let (segment, after) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if !decoded(segment).map(&fold).eq(decoded(wanted).map(&fold)) {
            return None;
        }
        rest = after;
    }
    Some(rest)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Dots {
    Current,
    Parent,
}

fn dots(segment: &str) -> Option<Dots> {
    let mut bytes = decoded(segment).fuse();
    if bytes.next() != Some(b'.') {
        return None;
    }
    match (bytes.next(), bytes.next()) {
        (None, _) => Some(Dots::Current),
        (Some(b'.'), None) => Some(Dots::Parent),
        _ => None,
    }
}

/// A `%` that does not start an escape is an ordinary byte.
pub(crate) fn decoded(text: &str) -> impl Iterator<Item = u8> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let mut rest = text.as_bytes();
    std::iter::from_fn(move || {
        if let [b'%', high, low, after @ ..] = rest
            && let (Some(high), Some(low)) = (digit(high), digit(low))
        {
            rest = after;
            return Some((high << 4) | low);
        }
        rest.split_off_first().copied()
    })
}
