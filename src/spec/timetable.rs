//! The part of a schedule that decides which slots it has. Pure.

use crate::schedule::{Schedule, Zone};
use crate::{CatchUp, CronSpec};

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

    /// This timetable for a time that has passed, such that its slots are recorded as missed.
    pub fn missed(&self) -> Self {
        Self { deadline_seconds: 0, catch_up: CatchUp::None, ..self.clone() }
    }

    /// The slots of the schedule called `name`. `None` if a later version wrote the expression or the zone.
    pub fn slots(&self, name: &str) -> Option<Schedule> {
        Schedule::parse(&self.expression, Zone::parse(&self.zone).ok()?, name).ok()
    }
}
