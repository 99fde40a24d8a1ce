//! When to renew a certificate, when to retry, and when to warn. Pure.
//!
//! All periods are fractions of a certificate's lifetime, which ranges from a minute to a year.

use std::time::Duration;

use narun_core::backoff::doubled;
use narun_core::ids::BlobHash;
use narun_core::time::Wall;
use narun_crdt::certificate::task::TaskError;
use narun_crdt::certificate::{Cause, Description, Failure, Issued, Record, Settings};
use narun_crdt::document::RevisionId;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);

/// A certificate with at most this lifetime is renewed halfway, so that days remain to fix a failure.
const SHORT_LIVED: Duration = DAY.saturating_mul(10);

/// The minutes after each rejection; the last value repeats. Let's Encrypt allows five failed validations per host and
/// hour, and these make five attempts in the first hour.
const REJECTION_MINUTES: [u32; 8] = [1, 2, 15, 45, 60, 120, 240, 360];

/// The longest delay while the CA is unavailable. Such attempts count towards no limit.
const OUTAGE_DELAY_MAX: Duration = MINUTE.saturating_mul(10);

/// How often in a row the CA may be unavailable before that is a problem.
pub(super) const OUTAGES_UNREPORTED: u32 = 2;

/// How long one host's failure delays the others, if it may concern that host alone.
const OTHERS_PAUSE_MAX: Duration = SECOND.saturating_mul(10);

/// The longest `Retry-After` that is obeyed: the longest period of Let's Encrypt's limits.
const RETRY_AFTER_MAX: Duration = DAY.saturating_mul(7);

/// How far the clock of an earlier issuer may have been ahead for its backoff to count.
const CLOCK_LEAD_MAX: Duration = MINUTE;

/// The earliest warning about an expiry, which leaves time to buy a certificate.
const WARNING_MAX: Duration = DAY.saturating_mul(21);

/// The interval between requests for a renewal window if the CA names none, and its limits (RFC 9773, section 4.3.2).
const WINDOW_EVERY: Duration = HOUR.saturating_mul(6);
const WINDOW_EVERY_MIN: Duration = MINUTE;
const WINDOW_EVERY_MAX: Duration = DAY;

/// The time that was left when the cluster received a certificate. CAs date the start back by up to an hour.
fn usable(issued: &Issued) -> Duration {
    issued.description.not_after.since(issued.at.max(issued.description.not_before))
}

fn before(time: Wall, span: Duration) -> Wall {
    Wall(time.since(Wall(0).plus(span)).as_millis().try_into().unwrap_or(u64::MAX))
}

/// When to renew a certificate. Every node computes the same time.
pub(super) fn renew_at(issued: &Issued) -> Wall {
    let (usable, not_after) = (usable(issued), issued.description.not_after);
    let wanted = match issued.window {
        Some((start, end)) => {
            let BlobHash([chance, ..]) = BlobHash::of(issued.description.serial.as_bytes());
            start.plus(end.since(start) / 256 * u32::from(chance))
        }
        None => before(not_after, if usable <= SHORT_LIVED { usable / 2 } else { usable / 3 }),
    };
    // A window in the past must not cause one order after another, and a late one must leave time for retries.
    let earliest = issued.at.plus((usable / 10).clamp(SECOND, HOUR));
    wanted.min(before(not_after, usable / 4)).max(earliest)
}

/// From when a certificate's expiry is a problem. `at` is when the cluster received it, if it is from the CA.
pub(super) fn warn_at(description: &Description, at: Option<Wall>) -> Wall {
    let usable = description.not_after.since(at.unwrap_or_default().max(description.not_before));
    before(description.not_after, WARNING_MAX.min(usable / 6))
}

/// The time until the next request for a renewal window.
pub(super) fn window_interval(asked: Option<Duration>) -> Duration {
    asked.unwrap_or(WINDOW_EVERY).clamp(WINDOW_EVERY_MIN, WINDOW_EVERY_MAX)
}

/// The settings in force, with their revision.
pub(super) type InForce<'a> = (&'a Settings, Option<RevisionId>);

/// When to try again after a failure. New settings may have fixed its cause. The times of a failure that is dated in
/// the future come from a wrong clock, and could be years away.
pub(super) fn retry_at(failure: &Failure, now: Wall, (settings, revision): InForce<'_>) -> Wall {
    if failure.at.is_some_and(|at| at > now.plus(CLOCK_LEAD_MAX)) {
        Wall::default()
    } else if failure.settings == revision {
        failure.retry_at
    } else {
        failure.retry_after.filter(|_| failure.directory == settings.directory()).unwrap_or_default()
    }
}

/// Until when a failure to place an order keeps the other hosts from the CA. Only the CA's own word, or a refused
/// account, is certain to concern all of them. After any other failure they wait briefly, so that they neither flood a
/// CA that is down nor depend on one host.
pub(super) fn pauses_others_until(failure: &Failure, retry_at: Wall) -> Wall {
    let briefly = failure.at.map_or(retry_at, |at| retry_at.min(at.plus(OTHERS_PAUSE_MAX)));
    match failure.cause {
        Cause::Registration => retry_at,
        Cause::Unavailable => briefly.max(failure.retry_after.unwrap_or_default().min(retry_at)),
        Cause::RateLimited => briefly,
        Cause::UnknownAccount | Cause::Validation | Cause::Rejected => Wall::default(),
    }
}

/// Adds a failure to those of a record.
pub(super) fn failure(record: &Record, error: TaskError, now: Wall, (settings, revision): InForce<'_>) -> Failure {
    let last = record.failure.as_ref().filter(|last| last.settings == revision);
    let (rejections, outages) = last.map_or((0, 0), |last| (last.rejections, last.outages));
    let (rejections, outages) = match error.cause {
        Cause::Unavailable => (rejections, outages.saturating_add(1)),
        Cause::RateLimited if error.retry_after.is_some() => (rejections, 0),
        _ => (rejections.saturating_add(1), 0),
    };
    let delay = match (error.cause, rejections) {
        (Cause::Unavailable, _) => doubled(SECOND, outages - 1, OUTAGE_DELAY_MAX),
        (Cause::RateLimited, _) if error.retry_after.is_some() => SECOND,
        // The next attempt has the other type of challenge, or a new account.
        (Cause::Validation | Cause::UnknownAccount, 1) => SECOND,
        _ => MINUTE * REJECTION_MINUTES[(rejections as usize).min(REJECTION_MINUTES.len()) - 1],
    };
    // Even the shortest certificate gets several attempts before it expires.
    let valid = record.issued.as_ref().filter(|issued| issued.description.not_after > now);
    let delay = valid.map_or(delay, |issued| delay.min(SECOND.max(usable(issued) / 12)));
    let retry_after = error.retry_after.map(|wait| now.plus(wait.min(RETRY_AFTER_MAX)));
    let other = last.filter(|last| (last.cause, error.cause) == (Cause::Validation, Cause::Validation));
    Failure {
        cause: error.cause,
        other_message: other.map(|last| last.message.clone()).filter(|message| *message != error.message),
        message: error.message,
        rejections,
        outages,
        retry_at: now.plus(delay).max(retry_after.unwrap_or_default()),
        retry_after,
        directory: settings.directory().to_owned(),
        settings: revision,
        at: Some(now),
        avoided: last.map(|last| last.avoided.clone()).unwrap_or_default(),
    }
}

/// Whether users should hear of a failure. The first retries follow within seconds, and usually succeed.
pub(super) fn is_lasting(failure: &Failure) -> bool {
    match failure.cause {
        Cause::Unavailable => {
            failure.outages > OUTAGES_UNREPORTED || failure.rejections > 1 || failure.retry_after.is_some()
        }
        Cause::Validation | Cause::UnknownAccount => failure.rejections > 1,
        Cause::Registration | Cause::RateLimited | Cause::Rejected => true,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const START: Wall = Wall(1_800_000_000_000);

    fn issued(lifetime: Duration, backdated: Duration) -> Issued {
        let (not_before, not_after) = (before(START, backdated), START.plus(lifetime));
        let description = Description { issuer: "CA".into(), serial: "01".into(), not_before, not_after };
        Issued { chain: String::new(), key: "k".into(), description, directory: "ca".into(), at: START, window: None }
    }

    /// The times of 40 attempts that all fail.
    fn attempts(mut record: Record, cause: Cause, retry_after: Option<Duration>) -> Vec<Duration> {
        let mut now = START;
        let attempt = |_| {
            let (at, error) = (now, TaskError { retry_after, ..TaskError::new(cause, "") });
            let failure = failure(&record, error, now, (&Settings::default(), None));
            now = failure.retry_at;
            record.failure = Some(failure);
            at.since(START)
        };
        (0..40).map(attempt).collect()
    }

    #[test]
    fn a_certificate_is_renewed_by_its_remaining_lifetime() {
        for (lifetime, after) in [(DAY * 90, DAY * 60), (DAY * 45, DAY * 30), (DAY * 6, DAY * 3), (MINUTE, MINUTE / 2)]
        {
            assert_eq!(renew_at(&issued(lifetime, HOUR)).since(START), after);
        }
    }

    #[test]
    fn no_hour_has_more_than_five_rejections() {
        for cause in [Cause::Validation, Cause::Rejected, Cause::RateLimited, Cause::Registration] {
            for issued in [None, Some(issued(DAY * 6, HOUR))] {
                let times = attempts(Record { issued, ..Record::default() }, cause, None);
                assert!(times.windows(6).all(|six| six[5] - six[0] > HOUR), "{cause:?}: {times:?}");
            }
        }
    }

    #[test]
    fn retry_after_is_obeyed_even_if_the_certificate_expires() {
        let record = Record { issued: Some(issued(MINUTE, Duration::ZERO)), ..Record::default() };
        assert!(attempts(record.clone(), Cause::Rejected, None)[5] < MINUTE / 2);
        assert_eq!(attempts(record.clone(), Cause::RateLimited, Some(DAY))[1], DAY);
        assert_eq!(attempts(record, Cause::Unavailable, Some(Duration::MAX))[1], RETRY_AFTER_MAX);
    }

    proptest! {
        #[test]
        fn any_window_leaves_time_before_and_after_the_renewal(
            seconds in 10_u64..40_000_000,
            window in proptest::option::of((any::<u64>(), any::<u64>())),
        ) {
            let window = window.map(|(start, len)| (Wall(start % (2 * START.0)), Wall(start.saturating_add(len))));
            let issued = Issued { window, ..issued(Duration::from_secs(seconds), HOUR) };
            prop_assert!(START < renew_at(&issued));
            prop_assert!(renew_at(&issued) < warn_at(&issued.description, Some(issued.at)));
        }
    }
}
