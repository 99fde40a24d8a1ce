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
pub use narun_spec::timetable::Timetable;

use crate::time::Slot;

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
