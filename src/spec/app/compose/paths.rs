//! The paths in Compose files. Pure.

/// `path` as seen from the project's folder, if it is written in a file in `folder`. A relative result is `.`, or
/// starts with `./` or `../`.
pub(super) fn within(folder: &str, path: &str) -> String {
    let whole =
        if path.starts_with(['/', '~']) || folder.is_empty() { path.to_owned() } else { format!("{folder}/{path}") };
    if whole.starts_with(['/', '~']) {
        return whole;
    }
    let mut parts: Vec<&str> = Vec::new();
    for part in whole.split('/').filter(|part| !matches!(*part, "" | ".")) {
        match parts.last() {
            Some(last) if part == ".." && *last != ".." => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    if parts.first() != Some(&"..") {
        parts.insert(0, ".");
    }
    parts.join("/")
}

/// The refusal of a path that was written for Windows.
pub(super) const WINDOWS_PATH: &str = "a Windows path; write it with `/` and without a drive letter";

/// Whether a path has a backslash, or starts with a drive letter.
pub(super) fn is_windows_path(path: &str) -> bool {
    path.contains('\\') || matches!(path.as_bytes(), [drive, b':', b'/', ..] if drive.is_ascii_alphabetic())
}

/// The path of `inner` below `outer`, if it is there. It is empty if they are equal.
pub(super) fn below<'a>(outer: &str, inner: &'a str) -> Option<&'a str> {
    inner.strip_prefix(outer).and_then(|rest| if rest.is_empty() { Some(rest) } else { rest.strip_prefix('/') })
}
