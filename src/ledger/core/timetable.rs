//! Which slots a cron job has, now and before its schedule was edited. Pure.
//!
//! ```text
//!        cursor          until           until                now
//!   ───────┼───────────────┼───────────────┼───────────────────┼──▶
//!          │ earlier[0]    │ earlier[1]    │ current
//! ```
//!
//! The ledger commits the boundary of each edit, so an edit neither makes a past slot due nor drops an undecided one.
//! The state machine never evaluates an expression, because voters may have different time zone data.

use narun_core::time::Wall;
use narun_spec::schedule::{Schedule, Zone};
use narun_spec::{CatchUp, CronSpec};

use crate::time::Slot;

/// The fields of a schedule that decide whether a slot is due.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Timetable {
    #[n(0)]
    pub expression: String,
    #[n(1)]
    pub zone: String,
    #[n(2)]
    pub deadline_seconds: u64,
    #[n(3)]
    pub catch_up: CatchUp,
    #[n(4)]
    pub is_suspended: bool,
}

impl Timetable {
    /// `is_paused` is true if something other than `suspend` keeps the schedule from firing.
    pub fn of(cron: &CronSpec, is_paused: bool) -> Self {
        Self {
            expression: cron.schedule.clone(),
            zone: cron.timezone.name().to_owned(),
            deadline_seconds: cron.policy.starting_deadline_seconds,
            catch_up: cron.policy.catch_up,
            is_suspended: cron.policy.suspend || is_paused,
        }
    }

    /// The slots of the schedule called `name`. `None` if a later version wrote the expression or the zone.
    pub fn slots(&self, name: &str) -> Option<Schedule> {
        Schedule::parse(&self.expression, Zone::parse(&self.zone).ok()?, name).ok()
    }
}

/// The timetables of a cron job from its cursor on.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Timeline {
    /// The log index of the last edit. A decision names it, so that none is based on an outdated timetable.
    #[n(0)]
    pub edition: u64,
    /// When the last edit was deployed, by the deploying node's clock. It shows whether a leader's catalog is stale.
    #[n(1)]
    pub deployed: Wall,
    /// The periods that end after the cursor, oldest first.
    #[n(2)]
    pub earlier: Vec<Period>,
    /// `None` if the cron job has no further slots.
    #[n(3)]
    pub current: Option<Timetable>,
}

/// The time up to an edit.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Period {
    /// The last second of the period.
    #[n(0)]
    pub until: Slot,
    /// `None` if the cron job had no slots.
    #[n(1)]
    pub timetable: Option<Timetable>,
}

/// An edit of a cron job's timetable.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Edit {
    /// `None` ends the cron job's slots.
    #[n(0)]
    pub timetable: Option<Timetable>,
    /// The earliest boundary. Slots that are already decided move it.
    #[n(1)]
    pub after: Slot,
    /// See [`Timeline::deployed`].
    #[n(2)]
    pub deployed: Wall,
}
