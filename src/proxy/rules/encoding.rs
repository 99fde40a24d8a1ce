//! Whether a response is compressed, and how. Pure.

use hyper::StatusCode;
use hyper::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, ETAG, HeaderMap,
    HeaderValue, IF_NONE_MATCH, VARY,
};

use super::headers::{has_token, tokens};

/// A shorter body fits into one packet anyway.
const LEN_MIN: u64 = 1_024;

/// The media types that shrink, apart from `text/*` and those that end in `+json` or `+xml`.
const COMPRESSIBLE: [&str; 10] = [
    "application/javascript",
    "application/json",
    "application/wasm",
    "application/x-javascript",
    "application/x-ndjson",
    "application/xml",
    "font/otf",
    "font/ttf",
    "image/vnd.microsoft.icon",
    "image/x-icon",
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Encoding {
    Gzip,
    Zstd,
}

/// The encoding that a client prefers (RFC 9110, section 12.5.3).
pub(crate) fn accepted(request: &HeaderMap) -> Option<Encoding> {
    let offers = request.get_all(ACCEPT_ENCODING).iter().flat_map(tokens).filter_map(|offer| {
        let (name, weight) = offer.split_once(';').unwrap_or((offer, "q=1"));
        let weight: f32 = weight.trim().strip_prefix(['q', 'Q'])?.strip_prefix('=')?.parse().ok()?;
        let known = [("gzip", Encoding::Gzip), ("zstd", Encoding::Zstd)];
        let (_, encoding) = known.into_iter().find(|(known, _)| name.trim().eq_ignore_ascii_case(known))?;
        (weight > 0.0).then_some((weight, encoding))
    });
    let is_zstd = |encoding| encoding == Encoding::Zstd;
    offers.max_by(|a, b| a.0.total_cmp(&b.0).then(is_zstd(a.1).cmp(&is_zstd(b.1)))).map(|(_, encoding)| encoding)
}

/// Whether the resource of a response may be compressed, so that the response needs `Vary` (RFC 9110, section 15.4.5).
pub(crate) fn varies(status: StatusCode, headers: &HeaderMap) -> bool {
    status == StatusCode::NOT_MODIFIED || shrinks(headers)
}

pub(crate) fn is_compressible(status: StatusCode, headers: &HeaderMap, len: Option<u64>) -> bool {
    !matches!(status.as_u16(), 204 | 206 | 304) && len.is_none_or(|len| len >= LEN_MIN) && shrinks(headers)
}

/// An event stream would occupy an encoder for hours.
fn shrinks(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    let kind = kind.unwrap_or_default().trim().to_ascii_lowercase();
    let is_text = kind.starts_with("text/") || kind.ends_with("+json") || kind.ends_with("+xml");
    (is_text || COMPRESSIBLE.contains(&kind.as_str()))
        && kind != "text/event-stream"
        && !headers.contains_key(CONTENT_ENCODING)
        && !has_token(headers, CACHE_CONTROL, "no-transform")
}

pub(crate) fn mark_varying(headers: &mut HeaderMap) {
    if !has_token(headers, VARY, "accept-encoding") {
        headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    }
}

pub(crate) fn mark_encoded(headers: &mut HeaderMap, encoding: Encoding) {
    headers
        .insert(CONTENT_ENCODING, HeaderValue::from_static(if encoding == Encoding::Gzip { "gzip" } else { "zstd" }));
    headers.remove(CONTENT_LENGTH);
    headers.remove(ACCEPT_RANGES);
    weaken_tag(headers);
}

/// Whether a client revalidates a response that may have been compressed.
pub(crate) fn has_weak_tag(request: &HeaderMap) -> bool {
    request.get(IF_NONE_MATCH).is_some_and(|tags| tags.as_bytes().starts_with(b"W/"))
}

/// A strong validator stands for the exact bytes.
pub(crate) fn weaken_tag(headers: &mut HeaderMap) {
    let strong = headers.get(ETAG).filter(|tag| !tag.as_bytes().starts_with(b"W/"));
    if let Some(Ok(weak)) = strong.map(|tag| HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat())) {
        headers.insert(ETAG, weak);
    }
}
