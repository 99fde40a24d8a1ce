//! Parses and formats durations, times, sizes and counts. Pure.

use std::time::Duration;

use chrono::{DateTime, Utc};

pub(crate) use narun_core::time::{UNITS, duration};
pub(crate) use narun_describe::words::{count, pending, seconds, short, size};

/// Parses a point in time: RFC 3339, a date, a Unix time, or a duration before `now`.
pub(crate) fn moment(text: &str, now: DateTime<Utc>) -> Result<DateTime<Utc>, String> {
    if let Ok(moment) = DateTime::parse_from_rfc3339(text) {
        return Ok(moment.to_utc());
    }
    let day = text.parse::<chrono::NaiveDate>().ok().and_then(|day| day.and_hms_opt(0, 0, 0));
    // A number this large is a Unix time, not a duration of 30 years.
    let unix = text.parse::<i64>().ok().filter(|seconds| *seconds >= 1_000_000_000);
    if let Some(moment) = day.map(|day| day.and_utc()).or(unix.and_then(|seconds| DateTime::from_timestamp(seconds, 0)))
    {
        return Ok(moment);
    }
    let ago = duration(text).ok().and_then(|ago| chrono::TimeDelta::from_std(ago).ok());
    ago.and_then(|ago| now.checked_sub_signed(ago)).ok_or_else(|| {
        format!("invalid time `{text}`: expected a time such as `2026-11-21T10:30:00Z`, or `15m` for 15 minutes ago")
    })
}

/// Abbreviates a digest, as in `blake3:0123456789`.
pub(crate) fn digest(digest: &str) -> String {
    match digest.split_once(':') {
        Some((kind, digits)) => format!("{kind}:{}", short(digits)),
        None => short(digest).to_owned(),
    }
}

/// Formats an age in its one or two largest units: `45s`, `12m`, `3h5m`, `2d4h`.
pub(crate) fn age(span: Duration) -> String {
    let seconds = span.as_secs();
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86_400);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, _) => format!("{minutes}m"),
        (0, _, _) => format!("{hours}h{}m", minutes % 60),
        _ => format!("{days}d{}h", hours % 24),
    }
}

/// Formats a duration in the input syntax: `15s`, `1h30m`, `250ms`.
pub(crate) fn span(span: Duration) -> String {
    let mut millis = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    if millis == 0 {
        return "0s".to_owned();
    }
    let mut text = String::new();
    for (unit, factor) in UNITS.iter().rev() {
        if millis >= *factor {
            text.push_str(&format!("{}{unit}", millis / factor));
            millis %= factor;
        }
    }
    text
}

/// The time from an API timestamp to `now`. Zero if the timestamp is invalid or in the future.
pub(crate) fn since(moment: &str, now: DateTime<Utc>) -> Duration {
    let moment = DateTime::parse_from_rfc3339(moment).ok();
    moment.and_then(|moment| (now - moment.to_utc()).to_std().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_and_shown() {
        for (text, millis, shown) in [
            ("90s", 90_000, "1m30s"),
            ("1h30m", 5_400_000, "1h30m"),
            ("250ms", 250, "250ms"),
            ("2d", 172_800_000, "2d"),
            ("15", 15_000, "15s"),
            ("0", 0, "0s"),
        ] {
            assert_eq!(duration(text).unwrap(), Duration::from_millis(millis), "{text}");
            assert_eq!(span(Duration::from_millis(millis)), shown);
        }
        for wrong in ["", "s", "5x", "1.5h", "-3s", "5 m", "99999999999999999999s", "18446744073709551615d", "1hour"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn moments_are_read() {
        let now = DateTime::parse_from_rfc3339("2026-11-21T10:30:00Z").unwrap().to_utc();
        assert_eq!(moment("15m", now).unwrap().to_rfc3339(), "2026-11-21T10:15:00+00:00");
        assert_eq!(moment("2026-01-02T03:04:05+01:00", now).unwrap().to_rfc3339(), "2026-01-02T02:04:05+00:00");
        assert_eq!(moment("2026-11-20", now).unwrap().to_rfc3339(), "2026-11-20T00:00:00+00:00");
        assert_eq!(moment("1798110000", now).unwrap().to_rfc3339(), "2026-12-24T11:00:00+00:00");
        assert!(moment("yesterday", now).is_err());
        assert_eq!(since("2026-11-21T10:29:00Z", now), Duration::from_secs(60));
        assert_eq!(since("2026-11-21T10:31:00Z", now), Duration::ZERO);
        assert_eq!(seconds("2026-11-21T10:29:00.123Z"), "2026-11-21T10:29:00Z");
    }

    #[test]
    fn ages_and_sizes_are_short() {
        for (seconds, text) in [(0, "0s"), (59, "59s"), (60, "1m"), (3_725, "1h2m"), (90_000, "1d1h")] {
            assert_eq!(age(Duration::from_secs(seconds)), text);
        }
        for (bytes, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1.0 KiB"),
            (1_048_575, "1.0 MiB"),
            (10_000_000, "9.5 MiB"),
            (u64::MAX, "16777216.0 TiB"),
        ] {
            assert_eq!(size(bytes), text);
        }
        assert_eq!((count(1, "node"), count(0, "node")), ("1 node".into(), "0 nodes".into()));
    }
}
