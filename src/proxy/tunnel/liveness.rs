//! Judges a peer by how long it has been silent. Pure.
//!
//! Silence is counted in ticks that this proxy has observed, not in elapsed time. If this proxy stalls, the stall is
//! one tick, and no peer is blamed for it.

use std::time::Duration;

/// The interval of ticks and of heartbeats.
pub(super) const TICK: Duration = Duration::from_millis(100);

/// 500 ms: several lost heartbeats, or one retransmission and some delay.
const SILENT_TICKS: u32 = 5;

/// 1.5 s: long enough for two retransmissions, and short enough that a retry elsewhere still helps the client.
const STALLED_TICKS: u32 = 15;

/// 20 s: TCP has resumed after an outage of 10 s by then. After a longer one, the cluster has moved the peer's
/// instances, and clients must reconnect to follow them.
const LOST_TICKS: u32 = 200;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Health {
    Heard,
    /// The peer gets no new requests.
    Silent,
    /// Requests that are safe to repeat move to another instance.
    Stalled,
    /// All tunnels fail.
    Lost,
}

#[derive(Default)]
pub(super) struct Liveness {
    silent_ticks: u32,
}

impl Liveness {
    /// Counts a tick, in which any connection with the peer may have received bytes.
    pub(super) fn tick(&mut self, was_heard: bool) -> Health {
        self.silent_ticks = if was_heard { 0 } else { self.silent_ticks.saturating_add(1) };
        match self.silent_ticks {
            ..SILENT_TICKS => Health::Heard,
            SILENT_TICKS..STALLED_TICKS => Health::Silent,
            STALLED_TICKS..LOST_TICKS => Health::Stalled,
            LOST_TICKS.. => Health::Lost,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_first_stops_new_requests_then_moves_repeatable_ones_then_fails_everything() {
        let mut liveness = Liveness::default();
        let history: Vec<Health> = (0..300).map(|_| liveness.tick(false)).collect();
        let first = |test: fn(&Health) -> bool| TICK * (history.iter().position(test).unwrap() as u32 + 1);
        assert!(history.is_sorted());
        assert_eq!(first(|health| *health != Health::Heard), Duration::from_millis(500));
        assert_eq!(first(|health| *health == Health::Stalled), Duration::from_millis(1_500));
        assert_eq!(first(|health| *health == Health::Lost), Duration::from_secs(20));
        assert_eq!(liveness.tick(true), Health::Heard);
        assert_eq!(liveness.tick(false), Health::Heard);
    }
}
