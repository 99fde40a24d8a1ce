//! Which static file a request gets, and which part of it. Pure.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};

use headers::{ContentRange, ETag, HeaderMapExt, IfMatch, IfNoneMatch, IfRange};
use hyper::header::{
    ACCEPT, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderValue, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Response, StatusCode};
use narun_core::route_options::BundledFile;

use super::path;

const INDEX: &str = "index.html";

pub(crate) enum Found {
    /// The position of a bundle, and the name and the place of a file in it.
    File(usize, String, BundledFile),
    /// The path is that of a directory, and lacks the final `/` that its relative links need.
    Directory,
}

/// `rest` is the request's path after that of the route.
pub(crate) fn find(
    indexes: &[&BTreeMap<String, BundledFile>],
    rest: &str,
    fallback: Option<&str>,
    request: &HeaderMap,
) -> Option<Found> {
    let file = |name: &str| {
        indexes.iter().enumerate().find_map(|(at, index)| Some(Found::File(at, name.to_owned(), *index.get(name)?)))
    };
    let decoded = String::from_utf8(path::decoded(rest).collect()).ok()?;
    let name = decoded.split('/').filter(|segment| !segment.is_empty()).collect::<Vec<_>>().join("/");
    let index = if name.is_empty() { INDEX.to_owned() } else { format!("{name}/{INDEX}") };
    let found = if decoded.ends_with('/') {
        file(&index)
    } else {
        file(&name).or_else(|| file(&index).map(|_| Found::Directory))
    };
    // A missing script must not get a page with status 200, which a cache would keep.
    let wants_page = request.get(ACCEPT).and_then(|it| it.to_str().ok()).is_some_and(|it| it.contains("text/html"));
    let has_extension = name.rsplit('/').next().is_some_and(|last| last.contains('.'));
    found.or_else(|| file(fallback.filter(|_| wants_page || !has_extension)?))
}

/// The response, whose body is a range of the bundle (RFC 9110, sections 13 and 14).
pub(crate) fn respond(name: &str, file: BundledFile, request: &HeaderMap) -> Response<Range<u64>> {
    let tag: ETag = format!("\"{:.32}\"", file.hash.to_string()).parse().expect("hexadecimal digits are a valid tag");
    let is_current = request.typed_get::<IfRange>().is_none_or(|condition| !condition.is_modified(Some(&tag), None));
    let wanted = request.typed_get::<headers::Range>().filter(|_| is_current).and_then(|it| single(&it, file.len));
    let mut headers = HeaderMap::new();
    let (status, range) = match wanted {
        _ if request.typed_get::<IfMatch>().is_some_and(|it| !it.precondition_passes(&tag)) => {
            (StatusCode::PRECONDITION_FAILED, 0..0)
        }
        _ if request.typed_get::<IfNoneMatch>().is_some_and(|it| !it.precondition_passes(&tag)) => {
            (StatusCode::NOT_MODIFIED, 0..0)
        }
        Some(range) if range.is_empty() => {
            headers.typed_insert(ContentRange::unsatisfied_bytes(file.len));
            (StatusCode::RANGE_NOT_SATISFIABLE, 0..0)
        }
        Some(range) => {
            ContentRange::bytes(range.clone(), file.len).into_iter().for_each(|part| headers.typed_insert(part));
            (StatusCode::PARTIAL_CONTENT, range)
        }
        None => (StatusCode::OK, 0..file.len),
    };
    headers.typed_insert(tag);
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    if status != StatusCode::NOT_MODIFIED {
        headers.insert(CONTENT_LENGTH, (range.end - range.start).into());
    }
    if status.is_success() {
        let kind = mime_guess::from_path(name).first_raw().unwrap_or("application/octet-stream");
        // RFC 9239 makes the other name obsolete.
        let kind = if kind == "application/javascript" { "text/javascript" } else { kind };
        let charset = if kind.starts_with("text/") { "; charset=utf-8" } else { "" };
        headers.extend(HeaderValue::try_from(format!("{kind}{charset}")).ok().map(|kind| (CONTENT_TYPE, kind)));
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    }
    let mut response = Response::new(file.offset + range.start..file.offset + range.end);
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    response
}

/// The only range of a request, which is empty if it starts after the end. Several ranges get the whole file.
fn single(range: &headers::Range, len: u64) -> Option<Range<u64>> {
    let mut ranges = range.satisfiable_ranges(len);
    let (Bound::Included(start), end) = ranges.next().filter(|_| ranges.next().is_none())? else { return None };
    match end {
        Bound::Included(last) if last < start => None,
        Bound::Included(last) => Some(start..last.saturating_add(1).min(len)),
        Bound::Excluded(_) | Bound::Unbounded => Some(start..len),
    }
}
