//! Text formatting that the CLI and the API share. Pure.

use chrono::{DateTime, SecondsFormat};

use narun_client::wire::PendingRevision;
use narun_core::reason::{Awaited, Reason};

/// Explains why a revision has not replaced an instance yet.
pub fn pending(pending: &PendingRevision) -> String {
    let PendingRevision { revision, cannot_start, reason } = pending;
    match (cannot_start, reason) {
        (true, Some(reason)) => format!("revision {revision} cannot start here: {reason}"),
        (false, Some(reason)) => format!("revision {revision} {}: {reason}", waiting(awaited(Some(reason)))),
        (_, None) => format!("revision {revision} replaces it once the binary has arrived"),
    }
}

/// What an instance is waiting for, from the reason that its node reports.
pub fn awaited(reason: Option<&str>) -> Awaited {
    reason.map(|reason| Reason::parse(reason).awaited()).unwrap_or_default()
}

/// Describes what an instance or a revision is waiting for.
pub fn waiting(awaited: Awaited) -> &'static str {
    match awaited {
        Awaited::Secrets => "waits for its secrets",
        Awaited::Files => "waits for its files",
        Awaited::PreDeploy => "waits for `preDeploy`",
        Awaited::App => "is held by its app",
        Awaited::Program => "is not healthy yet",
        Awaited::Binary => "waits for its binary",
    }
}

/// Truncates an API timestamp to seconds. Other text is returned unchanged.
pub fn seconds(moment: &str) -> String {
    match DateTime::parse_from_rfc3339(moment) {
        Ok(moment) => moment.to_utc().to_rfc3339_opts(SecondsFormat::Secs, true),
        Err(_) => moment.to_owned(),
    }
}

/// `1 instance`, `2 instances`.
pub fn count(number: usize, noun: &str) -> String {
    match number {
        1 => format!("1 {noun}"),
        _ => format!("{number} {noun}s"),
    }
}

/// The short form of an ID.
pub fn short(text: &str) -> &str {
    text.get(..10).unwrap_or(text)
}

/// A size in binary units: `9.5 MiB`.
pub fn size(bytes: u64) -> String {
    const STEP: f64 = 1024.0;
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    // The precision loss is invisible at one decimal place.
    #[expect(clippy::cast_precision_loss)]
    let mut number = bytes as f64 / STEP;
    let mut units = ["KiB", "MiB", "GiB", "TiB"].into_iter().peekable();
    let mut unit = "KiB";
    while let Some(next) = units.next() {
        unit = next;
        // What would be shown as 1024.0 belongs to the next unit.
        if number < STEP - 0.05 || units.peek().is_none() {
            break;
        }
        number /= STEP;
    }
    format!("{number:.1} {unit}")
}

/// The closest name, for a "did you mean" hint.
pub fn nearest<'a>(name: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // Allow one or two typos: transposed, extra or missing letters.
    let close = (name.chars().count() / 3).clamp(1, 2);
    let distances = names.map(|near| (strsim::damerau_levenshtein(name, near), near));
    distances.filter(|(distance, _)| *distance <= close).min().map(|(_, near)| near)
}
