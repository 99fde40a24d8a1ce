//! The meaning of a program's sd_notify(3) messages. Pure.
//!
//! ```text
//! Starting --READY=1--> Running --STOPPING=1, or the stop signal--> Stopping
//!     \------------------------------------------------------------/
//! ```
//!
//! `EXTEND_TIMEOUT_USEC` extends only the timeout of the current stage: the start, the watchdog or the stop.

use std::time::Duration;

use narun_core::plan::Notified;
use narun_core::reason::Reason;
use narun_core::time::Mono;

use super::SHUTDOWN_GRACE_MAX;

/// The maximum length of a stored status, in bytes.
const STATUS_LEN_MAX: usize = 256;

/// How long a program can extend its start. The recovery of a large database takes hours, and would start from scratch
/// if it were interrupted.
const EXTENDED_START_MAX: Duration = Duration::from_secs(24 * 3600);

/// How long a program can extend its stop. Updates and drains wait for it, as a shutdown does.
const EXTENDED_STOP_MAX: Duration = SHUTDOWN_GRACE_MAX;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Starting {
        since: Mono,
    },
    Running {
        /// When the watchdog was last reset.
        reset_at: Mono,
        /// The watchdog does not expire before this time.
        extended_until: Mono,
    },
    Stopping {
        since: Mono,
        was_ready: bool,
    },
}

/// The state that a program has reported.
#[derive(Debug)]
pub(super) struct Notifications {
    stage: Stage,
    notified: Notified,
    /// Whether the program has ever sent `WATCHDOG=1`.
    has_pinged: bool,
    status: String,
}

impl Notifications {
    pub(super) fn new(now: Mono) -> Self {
        let stage = Stage::Starting { since: now };
        Self { stage, notified: Notified::default(), has_pinged: false, status: String::new() }
    }

    /// The part of the state that the node acts on.
    pub(super) fn notified(&self) -> Notified {
        self.notified
    }

    /// Applies one message. The order of its assignments does not matter. `redact` removes secrets from a status.
    pub(super) fn apply(&mut self, now: Mono, message: &[u8], redact: impl Fn(&[u8]) -> String) {
        // C programs may send the terminator of their string.
        let message = message.strip_suffix(b"\0").unwrap_or(message);
        let lines = || message.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
        let has = |assignment: &str| lines().any(|line| line == assignment.as_bytes());
        let value = |prefix: &str| lines().rev().find_map(|line| line.strip_prefix(prefix.as_bytes()));
        let micros = |prefix: &str| std::str::from_utf8(value(prefix)?).ok()?.trim().parse::<u64>().ok();

        if let Some(status) = value("STATUS=") {
            let status = redact(status);
            status[..status.floor_char_boundary(STATUS_LEN_MAX)].trim().clone_into(&mut self.status);
        }
        if has("STOPPING=1") {
            self.notified.is_stopping = true;
            self.stops(now);
        }
        if let Some(micros) = micros("WATCHDOG_USEC=") {
            self.notified.watchdog_ms = Some(finite_ms(micros).unwrap_or(0));
            self.reset_watchdog(now);
        }
        if has("READY=1") && !matches!(self.stage, Stage::Stopping { .. }) {
            self.stage = Stage::Running { reset_at: now, extended_until: now };
        }
        if has("WATCHDOG=1") {
            self.has_pinged = true;
            self.reset_watchdog(now);
        }
        self.notified.is_triggered |= has("WATCHDOG=trigger");
        if let Some(ms) = micros("EXTEND_TIMEOUT_USEC=").and_then(finite_ms) {
            self.extend(now + Duration::from_millis(ms));
        }
    }

    /// Records that the program starts to stop, on request or on its own.
    pub(super) fn stops(&mut self, now: Mono) {
        if !matches!(self.stage, Stage::Stopping { .. }) {
            self.stage = Stage::Stopping { since: now, was_ready: matches!(self.stage, Stage::Running { .. }) };
        }
    }

    pub(super) fn reset_watchdog(&mut self, now: Mono) {
        if let Stage::Running { .. } = self.stage {
            self.stage = Stage::Running { reset_at: now, extended_until: now };
        }
    }

    /// Extends the timeout of the current stage. A timeout is never shortened.
    fn extend(&mut self, until: Mono) {
        let Notified { start_until, stop_until, .. } = &mut self.notified;
        match &mut self.stage {
            Stage::Starting { since } => {
                *start_until = (*start_until).max(Some(until.min(*since + EXTENDED_START_MAX)));
            }
            Stage::Running { extended_until, .. } => *extended_until = until.max(*extended_until),
            Stage::Stopping { since, .. } => {
                *stop_until = (*stop_until).max(Some(until.min(*since + EXTENDED_STOP_MAX)));
            }
        }
    }

    /// Why the program is unhealthy, if it is. `watchdog_ms` is the timeout in the specification.
    pub(super) fn wrong(&self, now: Mono, watchdog_ms: Option<u64>) -> Option<String> {
        let watchdog = self.notified.watchdog_ms.or(watchdog_ms).filter(|ms| *ms > 0).map(Duration::from_millis);
        let wrong = match self.stage {
            _ if self.notified.is_triggered => {
                Reason::Notified { what: "that it is unhealthy (WATCHDOG=trigger)".to_owned() }
            }
            _ if self.notified.is_stopping => Reason::Notified { what: "that it is stopping".to_owned() },
            // A node that has restarted must not signal the program a second time.
            Stage::Stopping { was_ready: true, .. } => return None,
            Stage::Starting { .. } | Stage::Stopping { .. } => {
                Reason::NotNotified { what: "that it is ready (READY=1)".to_owned() }
            }
            Stage::Running { reset_at, extended_until } => {
                watchdog.filter(|watchdog| now > extended_until.max(reset_at + *watchdog))?;
                let seconds = now.since(reset_at).as_secs();
                // libsystemd disables the watchdog in every process except `WATCHDOG_PID`.
                let hint = if self.has_pinged { "" } else { "; if a script starts the program, it must use `exec`" };
                Reason::NotNotified { what: format!("for {seconds} s that it is healthy (WATCHDOG=1){hint}") }
            }
        };
        Some(if self.status.is_empty() { wrong.to_string() } else { format!("{wrong}; it says: {}", self.status) })
    }
}

/// Converts microseconds. Like systemd, treats zero and the largest value, which means infinity, as no timeout.
fn finite_ms(micros: u64) -> Option<u64> {
    (micros != 0 && micros != u64::MAX).then(|| micros.div_ceil(1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The state of a program that started at time zero and sent these messages at these times.
    fn after(messages: &[(u64, &str)]) -> Notifications {
        let mut state = Notifications::new(Mono(0));
        for (at, message) in messages {
            state.apply(Mono(*at), message.as_bytes(), |bytes| String::from_utf8_lossy(bytes).into_owned());
        }
        state
    }

    #[test]
    fn a_program_is_healthy_once_it_is_ready() {
        let not_ready = "it has not said that it is ready (READY=1); it says: loading 3 of 7";
        assert_eq!(after(&[(0, "STATUS=loading 3 of 7\nREADY=0")]).wrong(Mono(1), None).unwrap(), not_ready);
        for message in ["READY=1", "READY=1\n", "READY=1\r\n", "READY=1\0", "STATUS=up\nREADY=1\nMAINPID=7"] {
            assert_eq!(after(&[(0, message)]).wrong(Mono(1), None), None, "{message:?}");
        }
    }

    #[test]
    fn ignored_and_invalid_assignments_change_nothing() {
        let ignored = "RELOADING=1\nMONOTONIC_USEC=5\nERRNO=2\nFDSTORE=1\nX_OWN=1\n\nWATCHDOG_USEC=-1\n\
                       EXTEND_TIMEOUT_USEC=soon\nSTOPPING=0";
        let state = after(&[(0, "READY=1"), (1, ignored)]);
        assert_eq!((state.wrong(Mono(2), Some(10)), state.notified()), (None, Notified::default()));
    }

    #[test]
    fn the_watchdog_can_be_reset_extended_replaced_and_disabled() {
        let expires = |message: &str| {
            let state = after(&[(0, "READY=1"), (500, message)]);
            (500..10_000).find(|at| state.wrong(Mono(*at + 1), Some(1_000)).is_some())
        };
        assert_eq!(expires("X_OWN=1"), Some(1_000));
        assert_eq!(expires("WATCHDOG=1"), Some(1_500));
        assert_eq!(expires("WATCHDOG=trigger"), Some(500));
        assert_eq!(expires("EXTEND_TIMEOUT_USEC=3000000"), Some(3_500));
        assert_eq!(expires("EXTEND_TIMEOUT_USEC=1"), Some(1_000));
        assert_eq!(expires("WATCHDOG_USEC=5000000"), Some(5_500));
        assert_eq!(expires("WATCHDOG_USEC=0"), None);
        assert_eq!(expires("WATCHDOG_USEC=18446744073709551615"), None);
        assert!(after(&[(0, "WATCHDOG_USEC=1000000"), (0, "READY=1")]).wrong(Mono(1_001), None).is_some());
    }

    #[test]
    fn an_extension_belongs_to_one_stage_and_has_a_limit() {
        let until = |messages: &[(u64, &str)]| {
            let Notified { start_until, stop_until, .. } = after(messages).notified();
            (start_until, stop_until)
        };
        let (five, forever) = ("EXTEND_TIMEOUT_USEC=5000000", "EXTEND_TIMEOUT_USEC=18446744073709551614");
        assert_eq!(until(&[(10, five), (20, "EXTEND_TIMEOUT_USEC=1")]), (Some(Mono(5_010)), None));
        assert_eq!(until(&[(0, "READY=1"), (10, five), (20, "STOPPING=1")]), (None, None));
        assert_eq!(until(&[(10, "EXTEND_TIMEOUT_USEC=5000000\nSTOPPING=1")]), (None, Some(Mono(5_010))));
        assert_eq!(
            until(&[(10, forever), (20, "STOPPING=1"), (30, "STOPPING=1"), (40, forever)]),
            (Some(Mono(0) + EXTENDED_START_MAX), Some(Mono(20) + EXTENDED_STOP_MAX))
        );
    }

    #[test]
    fn stopping_is_final() {
        let state = after(&[(0, "READY=1"), (1, "STOPPING=1"), (2, "READY=1")]);
        assert!(state.notified().is_stopping && state.wrong(Mono(3), None).is_some());
    }
}
