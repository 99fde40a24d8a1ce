//! How long a run gets no requests after a connection to it has failed. Pure.
//!
//! Ejections are per port. Otherwise requests for a port on which nothing listens would take down the other ports.

use std::time::{Duration, Instant};

use narun_core::backoff::doubled;
use narun_core::traffic::Port;

/// Short, because a refused connection loses no request, and a program often listens just after it counts as ready.
pub(crate) const FIRST: Duration = Duration::from_millis(50);

/// The duration doubles up to this, which bounds how long a recovered run stays unused.
pub(crate) const LONGEST: Duration = Duration::from_secs(2);

/// A failure that follows the end of an ejection by more than this starts again at [`FIRST`].
pub(crate) const FORGOTTEN_AFTER: Duration = Duration::from_secs(5);

/// The number of ports that are remembered. A caller in an own network can name any port.
const PORTS_MAX: usize = 16;

/// The ejections of one run, the oldest first.
#[derive(Default)]
pub(crate) struct Ejections(Vec<Ejection>);

struct Ejection {
    port: Port,
    duration: Duration,
    until: Instant,
}

impl Ejections {
    pub(crate) fn eject(&mut self, port: &Port, now: Instant) {
        // Connections that were opened together fail together, and count once.
        if self.until(port, now).is_some() {
            return;
        }
        let previous = self.0.iter().position(|ejection| ejection.port == *port).map(|index| self.0.remove(index));
        let recent = previous.filter(|previous| now < previous.until + FORGOTTEN_AFTER);
        let duration = recent.map_or(FIRST, |previous| doubled(previous.duration, 1, LONGEST));
        if self.0.len() == PORTS_MAX {
            self.0.remove(0);
        }
        self.0.push(Ejection { port: port.clone(), duration, until: now + duration });
    }

    /// The end of the port's current ejection.
    pub(crate) fn until(&self, port: &Port, now: Instant) -> Option<Instant> {
        self.0.iter().find(|ejection| now < ejection.until && ejection.port == *port).map(|ejection| ejection.until)
    }
}
