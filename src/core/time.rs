//! narun's two kinds of time. Pure: nothing here reads a clock.
//!
//! [`Mono`] is for deadlines. It never jumps, keeps counting during suspend (CLOCK_BOOTTIME, clock_gettime(2)), and is
//! meaningless on another node or after a reboot. [`Wall`] is for display and timestamps. It may jump, so nothing waits
//! on it.

use std::fmt;
use std::ops::{Add, Sub};
use std::str::FromStr;
use std::time::Duration;

use chrono::{DateTime, SecondsFormat, Utc};

/// An instant on this host's boot clock, in milliseconds. It is serialized only for the keeper, which shares the clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(transparent)]
pub struct Mono(#[n(0)] pub u64);

impl Mono {
    /// The time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Mono) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Mono {
    type Output = Mono;

    fn add(self, span: Duration) -> Mono {
        Mono(self.0.saturating_add(u64::try_from(span.as_millis()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Duration> for Mono {
    type Output = Mono;

    fn sub(self, span: Duration) -> Mono {
        Mono(self.0.saturating_sub(u64::try_from(span.as_millis()).unwrap_or(u64::MAX)))
    }
}

/// A wall-clock time, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(transparent)]
pub struct Wall(#[n(0)] pub u64);

impl Wall {
    /// The time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Wall) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Adds `span`, saturating.
    pub fn plus(self, span: Duration) -> Wall {
        Wall(self.0.saturating_add(u64::try_from(span.as_millis()).unwrap_or(u64::MAX)))
    }
}

/// RFC 3339 in UTC, with milliseconds.
impl fmt::Display for Wall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = i64::try_from(self.0).unwrap_or(i64::MAX);
        match DateTime::<Utc>::from_timestamp_millis(millis) {
            Some(time) => f.pad(&time.to_rfc3339_opts(SecondsFormat::Millis, true)),
            None => f.pad("-"),
        }
    }
}

/// Parses the output of [`Wall`]'s `Display`. Fails for invalid text and for times before 1970.
impl FromStr for Wall {
    type Err = NoMoment;

    fn from_str(text: &str) -> Result<Self, NoMoment> {
        let time = DateTime::parse_from_rfc3339(text).map_err(|_| NoMoment)?;
        u64::try_from(time.timestamp_millis()).map(Wall).map_err(|_| NoMoment)
    }
}

/// The text is not a valid timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NoMoment;

impl fmt::Display for NoMoment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("expected an RFC 3339 timestamp in 1970 or later")
    }
}

/// A simultaneous reading of both clocks, which the engine receives with each batch of inputs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Now {
    /// For deadlines.
    pub mono: Mono,
    /// For display and timestamps.
    pub wall: Wall,
}

/// The units of a [`duration`], in milliseconds.
pub const UNITS: [(&str, u64); 5] = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

/// Parses a duration such as `90s`, `1h30m` or `250ms`. A bare number means seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    let wrong = || format!("invalid duration `{text}`: expected a value such as `90s`, `15m` or `1h30m`");
    if let Ok(seconds) = text.parse::<u64>() {
        return Ok(Duration::from_secs(seconds));
    }
    let mut rest = text;
    let mut millis: u64 = 0;
    while !rest.is_empty() {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let (number, after) = rest.split_at(digits);
        let letters = after.bytes().take_while(u8::is_ascii_alphabetic).count();
        let (unit, after) = after.split_at(letters);
        let (_, factor) = UNITS.iter().find(|(name, _)| *name == unit).ok_or_else(wrong)?;
        let part = number.parse::<u64>().ok().and_then(|number| number.checked_mul(*factor)).ok_or_else(wrong)?;
        millis = millis.checked_add(part).ok_or_else(wrong)?;
        rest = after;
    }
    if text.is_empty() { Err(wrong()) } else { Ok(Duration::from_millis(millis)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_read_as_it_is_written() {
        for moment in [Wall(0), Wall(1_792_843_200_123), Wall(4_102_444_800_000)] {
            assert_eq!(moment.to_string().parse(), Ok(moment));
        }
        for text in ["", "-", "1969-12-31T23:59:59Z", "2026-11-21"] {
            assert_eq!(text.parse::<Wall>(), Err(NoMoment), "{text}");
        }
    }
}
