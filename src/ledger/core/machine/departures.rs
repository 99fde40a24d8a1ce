//! Orders the departures of members. Pure.
//!
//! Before a node removes a member, it checks that other members hold what the member holds. Two such checks at once
//! could each rely on the other's member. The log orders them, and the later one learns of the earlier one.

use std::time::Duration;

use super::{Entry, Machine};
use crate::command::{CommandError, Departure, Reply};

/// How long a departure is listed. By then every node that reaches the ledger has heard of the removal.
const LISTED_FOR: Duration = Duration::from_secs(600);

/// Maximum listed departures: several attempts for each member of the largest cluster.
const DEPARTURES_MAX: usize = 4_096;

impl Machine {
    pub(super) fn depart(&mut self, entry: Entry, departure: Departure) -> Result<Reply, CommandError> {
        let departures = &mut self.state.departures;
        departures.retain(|_, since| entry.time < *since + LISTED_FOR);
        if departures.len() >= DEPARTURES_MAX {
            return Err(CommandError::Full);
        }
        departures.insert(departure, entry.time);
        Ok(Reply::Departing(departures.keys().map(|departure| departure.node).collect()))
    }

    pub(super) fn stay(&mut self, departure: &Departure) -> Reply {
        self.state.departures.remove(departure);
        Reply::Done
    }
}
