//! Formats the due times of cron specs. Pure.

use serde::Serialize;

use narun_core::time::Wall;
use narun_spec::schedule::Schedule;
use narun_spec::{RunMode, ServiceSpec};

use crate::words;

/// A due time, formatted for display.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub struct Slot {
    /// In UTC.
    pub scheduled_at: String,
    /// In the spec's time zone.
    pub local_time: String,
    pub timezone: &'static str,
}

impl Slot {
    fn new(schedule: &Schedule, slot: Wall) -> Self {
        Self {
            scheduled_at: words::seconds(&slot.to_string()),
            local_time: schedule.local_time(slot),
            timezone: schedule.zone().name(),
        }
    }
}

impl Slot {
    /// The time in UTC, followed by the local time if the zone is not UTC.
    pub(crate) fn shown(&self) -> String {
        if self.timezone == "UTC" {
            self.scheduled_at.clone()
        } else {
            format!("{} ({})", self.scheduled_at, self.local_time)
        }
    }
}

/// The first `count` slots of a cron spec after `now`; empty for a service.
pub fn slots(spec: &ServiceSpec, now: Wall, count: usize) -> Result<Vec<Slot>, String> {
    let RunMode::Cron(cron) = &spec.mode else { return Ok(Vec::new()) };
    let schedule = cron.slots(spec.name.as_str()).map_err(|error| error.to_string())?;
    Ok(schedule.slots_between(now, Wall(u64::MAX), count).map(|slot| Slot::new(&schedule, slot)).collect())
}
