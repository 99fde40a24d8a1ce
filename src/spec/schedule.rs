//! Cron schedules: the syntax of expressions, and the computation of slots. Pure.
//!
//! An expression has five fields as in POSIX crontab(5), or six with seconds first, or is one of `@hourly` to
//! `@yearly`, or `@every 1h30m`. The slots of `@every` are the multiples of the period since 1970, so every node
//! computes the same slots whenever it started. `H` derives a value from the hash of the name (`hashed`). If both day
//! and weekday are restricted, either may match. A field that starts with `*` or `?` counts as unrestricted, and then
//! both must match. This is Vixie's reading of crontab(5), and also POSIX's if there are no steps. Seven
//! fields are a Quartz schedule, and `cron(...)` is an AWS schedule (`quartz`).
//!
//! A slot is an instant in whole seconds. `expression` parses the fields, `calendar` and `dates` find the matching
//! local times (with `croner` for some dates), `zone` converts between instants and local times, `names` suggests zone
//! names, and `foreign` recognises other programs' syntax. This module defines how slots behave when clocks change:
//!
//! - *Fixed times*, where second, minute and hour are numbers or lists of numbers, including `H`: each local time is
//!   one slot, at the first instant that clocks show it. A repeated time therefore fires once. A skipped time fires at
//!   the first instant after the gap, and all times in one gap are one slot. A day that is skipped entirely has no
//!   slots.
//! - *All others*, with a wildcard, range or step in one of these three fields: every instant at which clocks show a
//!   matching time is a slot, so `*/15` keeps firing every quarter of an hour while clocks change.

mod calendar;
mod dates;
mod expression;
mod foreign;
mod hashed;
mod names;
mod quartz;
mod zone;

use calendar::Calendar;
use zone::WINDOW;
pub use zone::Zone;

use narun_core::time::Wall;

use crate::tree::shortened;

/// Maximum length of an expression in bytes. An expression that lists every second, minute and hour fits.
pub const EXPRESSION_LEN_MAX: usize = 1_024;

/// Maximum period of `@every`: one year. Use dates for longer periods.
const PERIOD_SECONDS_MAX: u64 = 366 * 86_400;

/// Maximum number of slots that [`Schedule::slots_between`] returns: one hour of a schedule that fires every second. To
/// catch up on more than that, running only the latest slot is better.
pub const SLOTS_MAX: usize = 3_600;

/// The last possible slot, 9999-12-31T23:59:59Z. RFC 3339 has four-digit years.
const SLOT_LAST: i64 = 253_402_300_799;

const DAY: i64 = 86_400;

/// A validated expression with its time zone. It has at least one slot, which may be in the past.
#[derive(Clone, Debug)]
pub struct Schedule {
    slots: Slots,
    zone: Zone,
}

#[derive(Clone, Debug)]
enum Slots {
    /// Times that match the fields.
    Calendar(Calendar),
    /// Multiples of `seconds` since 1970-01-01T00:00:00Z.
    Every { seconds: i64 },
}

/// Why a text is not a valid expression.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ScheduleError {
    #[error("found an empty schedule, expected an expression such as `0 3 * * *`")]
    Empty,
    /// The text is longer than [`EXPRESSION_LEN_MAX`].
    #[error("the schedule is {0} bytes long, expected at most {EXPRESSION_LEN_MAX}")]
    TooLong(usize),
    /// The text does not have five, six or seven fields.
    #[error("`{0}` has {1} fields, expected 5 (minute hour day month weekday), 6 (with seconds first) or 7 (Quartz)")]
    FieldCount(String, usize),
    /// `cron(...)` does not have six fields.
    #[error("`{0}` has {1} fields, expected 6 (minute hour day month weekday year)")]
    AwsFieldCount(String, usize),
    /// A Quartz or AWS schedule restricts both day fields.
    #[error("`{0}` restricts both the day and the weekday, which Quartz and AWS forbid; write `?` for one of them")]
    BothDays(String),
    /// An unknown word after `@`.
    #[error(
        "`{0}` is unknown, expected `@hourly`, `@daily`, `@midnight`, `@weekly`, `@monthly`, `@yearly`, `@annually` or `@every DURATION`"
    )]
    UnknownWord(String),
    /// `@reboot`, which cron(8) runs once when the host starts.
    #[error("`@reboot` is not supported: a program that starts with its host is a service, without `cronSchedule`")]
    Reboot,
    /// An invalid duration after `@every`.
    #[error(
        "`{0}` is not a valid period for `@every`, expected one such as `90s`, `15m` or `1h30m`, from 1 s to 366 days"
    )]
    Period(String),
    /// One field is invalid.
    #[error("{field} `{text}`: {problem}")]
    Field {
        field: &'static str,
        /// The field as written.
        text: String,
        problem: String,
    },
    /// A schedule in another program's syntax.
    #[error("`{text}` {what}; write `{form}`")]
    Foreign {
        /// The schedule as written.
        text: String,
        /// A description of the problem.
        what: &'static str,
        /// The equivalent expression.
        form: String,
    },
    /// The text names a time zone.
    #[error("`{0}` is not allowed in the schedule; set the time zone with `timezone`")]
    Zone(String),
    /// An unknown zone, with the zone that was most likely meant.
    #[error("unknown time zone `{0}`; {hint}", hint = suggestion(.1))]
    UnknownZone(String, Option<&'static str>),
    /// No time matches.
    #[error("`{0}` never fires: no date matches it")]
    NeverFires(String),
    /// `croner` rejected an expression that passed validation here.
    #[error("invalid schedule `{0}`: {1}")]
    Refused(String, String),
}

/// Validates an expression as far as possible without the spec's name and zone.
pub(crate) fn check(text: &str) -> Result<(), ScheduleError> {
    read(text, "").map(drop)
}

/// Whether a valid expression is a Quartz or AWS schedule.
pub(crate) fn is_quartz(text: &str) -> bool {
    quartz::is_one(text)
}

/// Explains why a valid expression probably does not mean what its author intended, if that is so.
pub(crate) fn misread(text: &str) -> Option<String> {
    foreign::misread(text)
}

/// The expression and the time zone, if any, for a calendar event of systemd.time(7). The expression may be invalid.
pub(crate) fn of_calendar_event(text: &str) -> Option<(String, Option<&str>)> {
    let zoned = text.rsplit_once(' ').filter(|(_, zone)| Zone::parse(zone).is_ok());
    let event = zoned.map_or(text, |(event, _)| event).trim().to_ascii_lowercase();
    let expression = foreign::calendar_word(&event).or_else(|| foreign::calendar_event(&event))?;
    Some((expression, zoned.map(|(_, zone)| zone)))
}

/// The expression for a period.
pub(crate) fn every(seconds: u64) -> String {
    format!("@every {}", foreign::written_period(seconds))
}

impl Schedule {
    /// Parses the expression of the spec called `name`, from which `H` is derived. Fails if the expression is malformed
    /// or never fires.
    pub fn parse(expression: &str, zone: Zone, name: &str) -> Result<Self, ScheduleError> {
        let schedule = Self { slots: read(expression, name)?, zone };
        // The search starts in 1970, so that a stored schedule stays valid after its last year.
        match schedule.next_after(Wall(0)) {
            Some(_) => Ok(schedule),
            None => Err(ScheduleError::NeverFires(shortened(expression.trim()))),
        }
    }

    pub fn zone(&self) -> Zone {
        self.zone
    }

    /// The first slot after `time`, or `None` if there is none.
    pub fn next_after(&self, time: Wall) -> Option<Wall> {
        // Slots are whole seconds, so a slot after `time` is after the second that contains `time`.
        let instant = i64::try_from(time.0 / 1_000).ok().filter(|instant| *instant < SLOT_LAST)?;
        let next = match &self.slots {
            Slots::Every { seconds } => (instant / seconds + 1) * seconds,
            Slots::Calendar(calendar) if calendar.is_fixed => self.fixed_after(calendar, instant)?,
            Slots::Calendar(calendar) => self.elapsing_after(calendar, instant)?,
        };
        wall(next)
    }

    /// The last slot at or before `time`, or `None` if there is none since 1970.
    pub fn last_at_or_before(&self, time: Wall) -> Option<Wall> {
        let instant = i64::try_from(time.0 / 1_000).map_or(SLOT_LAST, |instant| instant.min(SLOT_LAST));
        let last = match &self.slots {
            Slots::Every { seconds } => instant / seconds * seconds,
            Slots::Calendar(calendar) if calendar.is_fixed => self.fixed_until(calendar, instant)?,
            Slots::Calendar(calendar) => self.elapsing_until(calendar, instant)?,
        };
        wall(last)
    }

    /// The slots after `after`, up to and including `until`, in order. Returns at most `max`, and at most
    /// [`SLOTS_MAX`].
    pub fn slots_between(&self, after: Wall, until: Wall, max: usize) -> impl Iterator<Item = Wall> + '_ {
        std::iter::successors(self.next_after(after), |slot| self.next_after(*slot))
            .take_while(move |slot| *slot <= until)
            .take(max.min(SLOTS_MAX))
    }

    /// The number of slots after `after`, up to and including `until`. The time that this takes depends on the number
    /// of days that have slots, not on the number of slots.
    pub fn count_between(&self, after: Wall, until: Wall) -> u64 {
        let second = |time: Wall| i64::try_from(time.0 / 1_000).map_or(SLOT_LAST, |instant| instant.min(SLOT_LAST));
        let calendar = match &self.slots {
            Slots::Every { seconds } => {
                return u64::try_from(second(until) / seconds - second(after) / seconds).unwrap_or(0);
            }
            Slots::Calendar(calendar) => calendar,
        };
        let (mut counted, mut count) = (Some(after), 0);
        while let Some(slot) = counted.and_then(|it| self.next_after(it)).filter(|slot| *slot <= until).map(second) {
            // From a slot to the next clock change, each match is one slot, also if the times are fixed.
            let offset = self.zone.offset(slot);
            let end = second(until).min(slot + DAY - 1 - (slot + offset).rem_euclid(DAY));
            let end = self.zone.change(slot, end).map_or(end, |change| change - 1);
            count += 1 + calendar.count_in_day(slot + offset, end + offset);
            counted = wall(end);
        }
        count
    }

    /// A slot in the zone's local time, as RFC 3339 with the offset.
    pub fn local_time(&self, slot: Wall) -> String {
        let written = i64::try_from(slot.0 / 1_000).ok().and_then(|instant| self.zone.written(instant));
        written.unwrap_or_else(|| "-".to_owned())
    }

    /// The next fixed-time slot. Its local time is later than any that clocks have shown up to `instant`.
    fn fixed_after(&self, calendar: &Calendar, instant: i64) -> Option<i64> {
        let mut local = calendar.from(self.zone.reached(instant) + 1)?;
        loop {
            let slot = self.zone.first_at(local);
            if self.is_in_a_day(local, slot) {
                return Some(slot);
            }
            local = calendar.from((local.div_euclid(DAY) + 1) * DAY)?;
        }
    }

    fn fixed_until(&self, calendar: &Calendar, instant: i64) -> Option<i64> {
        let mut local = calendar.until(self.zone.reached(instant))?;
        loop {
            let slot = self.zone.first_at(local);
            if self.is_in_a_day(local, slot) {
                return Some(slot);
            }
            local = calendar.until(local.div_euclid(DAY) * DAY - 1)?;
        }
    }

    /// Whether the day of `local`, the local time of `slot`, exists in the zone.
    fn is_in_a_day(&self, local: i64, slot: i64) -> bool {
        self.zone.local(slot) == local || self.zone.has_day(local.div_euclid(DAY))
    }

    /// The next slot by elapsed time. The offset is constant between clock changes, so a match is a slot if no change
    /// precedes it. If the match is far away, only the time around it needs checking: whichever offsets apply in
    /// between, a slot cannot move by more than the difference of two offsets.
    fn elapsing_after(&self, calendar: &Calendar, instant: i64) -> Option<i64> {
        let mut at = instant + 1;
        loop {
            let offset = self.zone.offset(at);
            let Some(found) = calendar.from(at + offset).map(|local| local - offset) else {
                // Clocks may be about to repeat the last match.
                at = self.zone.change(at, at + WINDOW)?;
                continue;
            };
            if found > SLOT_LAST {
                return None;
            }
            let near = found.min(at + WINDOW);
            match self.zone.change(at, near) {
                Some(change) => at = change,
                None if near == found => return Some(found),
                None => at = near.max(found - WINDOW),
            }
        }
    }

    /// Like [`elapsing_after`](Self::elapsing_after), but searches backwards.
    fn elapsing_until(&self, calendar: &Calendar, instant: i64) -> Option<i64> {
        let mut at = instant;
        loop {
            let offset = self.zone.offset(at);
            let Some(found) = calendar.until(at + offset).map(|local| local - offset) else {
                at = self.zone.change(at - WINDOW, at)? - 1;
                continue;
            };
            if found < -WINDOW {
                return None;
            }
            let near = found.max(at - WINDOW);
            match self.zone.change(near, at) {
                Some(change) => at = change - 1,
                None if near == found => return Some(found),
                None => at = near.min(found + WINDOW),
            }
        }
    }
}

/// Converts an instant to a slot, if it is in range.
fn wall(instant: i64) -> Option<Wall> {
    u64::try_from(instant).ok().filter(|_| instant <= SLOT_LAST).map(|seconds| Wall(seconds * 1_000))
}

fn suggestion(nearest: &Option<&str>) -> String {
    match nearest {
        Some(name) if name.starts_with("Etc/") => {
            format!(
                "did you mean `{name}`? Its sign is inverted; for daylight saving time, use a place such as `Europe/Berlin`"
            )
        }
        Some(name) => format!("did you mean `{name}`?"),
        None => "expected a name such as `Europe/Berlin`".to_owned(),
    }
}

fn read(text: &str, name: &str) -> Result<Slots, ScheduleError> {
    let text = text.trim();
    if text.is_empty() {
        return Err(ScheduleError::Empty);
    }
    if text.len() > EXPRESSION_LEN_MAX {
        return Err(ScheduleError::TooLong(text.len()));
    }
    slots(text, name).map_err(|error| match foreign::meant(text) {
        Some(ScheduleError::Foreign { form, .. }) if slots(&form, name).is_err() => error,
        meant => meant.unwrap_or(error),
    })
}

fn slots(text: &str, name: &str) -> Result<Slots, ScheduleError> {
    let first = text.split_whitespace().next().unwrap_or(text);
    if ["TZ=", "CRON_TZ="].iter().any(|prefix| first.to_ascii_uppercase().starts_with(prefix)) {
        return Err(ScheduleError::Zone(shortened(first)));
    }
    match text.strip_prefix('@') {
        Some(word) => named(word),
        None if quartz::is_one(text) => quartz::read(text).map(Slots::Calendar),
        None => expression::read(text, name).map(Slots::Calendar),
    }
}

fn named(word: &str) -> Result<Slots, ScheduleError> {
    let mut parts = word.splitn(2, char::is_whitespace);
    let (name, rest) = (parts.next().unwrap_or_default().to_ascii_lowercase(), parts.next().map(str::trim));
    let fields = match (name.as_str(), rest) {
        ("hourly", None) => "0 * * * *",
        ("daily" | "midnight", None) => "0 0 * * *",
        ("weekly", None) => "0 0 * * 0",
        ("monthly", None) => "0 0 1 * *",
        ("yearly" | "annually", None) => "0 0 1 1 *",
        ("every", Some(period)) => {
            let seconds = period_seconds(period).filter(|seconds| (1..=PERIOD_SECONDS_MAX).contains(seconds));
            let seconds = seconds.and_then(|seconds| i64::try_from(seconds).ok());
            let seconds = seconds.ok_or_else(|| ScheduleError::Period(shortened(period)))?;
            return Ok(Slots::Every { seconds });
        }
        ("reboot", None) => return Err(ScheduleError::Reboot),
        ("every", None) => return Err(ScheduleError::Period(String::new())),
        _ => return Err(ScheduleError::UnknownWord(shortened(&format!("@{word}")))),
    };
    expression::read(fields, "").map(Slots::Calendar)
}

/// Parses `1h30m`, `90s` or `2d` into seconds. Each unit may occur once, in descending order.
fn period_seconds(text: &str) -> Option<u64> {
    let mut total = 0_u64;
    let mut rest = text;
    let mut greatest = u64::MAX;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit())?;
        let number: u64 = rest[..digits].parse().ok()?;
        let (unit, behind) = match rest[digits..].chars().next()? {
            'd' => (86_400, &rest[digits + 1..]),
            'h' => (3_600, &rest[digits + 1..]),
            'm' => (60, &rest[digits + 1..]),
            's' => (1, &rest[digits + 1..]),
            _ => return None,
        };
        if unit >= greatest {
            return None;
        }
        greatest = unit;
        total = total.checked_add(number.checked_mul(unit)?)?;
        rest = behind;
    }
    Some(total)
}

#[cfg(test)]
mod tests;
