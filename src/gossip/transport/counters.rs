//! Counters of what the transport refused, dropped or lost. Shell.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// How often each event has occurred since the transport started.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct Counters {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counters {
            /// The counters with their names, in the order of a connection's life cycle.
            pub fn named(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name),)*].into_iter()
            }
        }

        /// The live, atomic form of `Counters`.
        #[derive(Debug, Default)]
        pub(super) struct Tally {
            $(pub(super) $name: AtomicU64,)*
        }

        impl Tally {
            pub(super) fn read(&self) -> Counters {
                Counters { $($name: self.$name.load(Ordering::Relaxed),)* }
            }
        }
    };
}

counters! {
    /// Connections refused because too many handshakes were in progress.
    handshakes_refused,
    /// Connections refused because their address exceeded its rate limit.
    handshakes_hurried,
    /// Connections refused because too many handshakes from their address were in progress.
    handshakes_crowded,
    /// Inbound connections that failed before authentication.
    handshakes_failed,
    /// Inbound connections that did not authenticate in time.
    handshakes_slow,
    /// Authenticated non-members refused because the limit of non-members was reached.
    strangers_refused,
    /// Authenticated non-members refused because the limit of non-members from their address was reached.
    strangers_crowded,
    /// Non-members disconnected because their time limit expired.
    strangers_overdue,
    /// Streams of member-only protocols that non-members opened, dropped unread. Excludes peers that became members
    /// within seconds.
    strangers_trespassing,
    /// Additional join streams that non-members opened, dropped unread.
    strangers_insisting,
    /// Join requests refused by the overall rate limit.
    door_hurried,
    /// Join requests refused by the rate limit of their address.
    door_pestered,
    /// Join requests that could not be decoded.
    door_garbled,
    /// Join requests that were too long.
    door_oversized,
    /// Join requests with a ticket for another cluster.
    door_other_cluster,
    /// Join requests that timed out.
    door_slow,
    /// Outbound connections on which a node other than the expected member responded.
    impostors,
    /// Frames from members that exceeded the size limit. The connection was closed.
    frames_oversized,
    /// Malformed greetings on members' links. The connection was closed.
    greetings_garbled,
    /// Times that reading from a member was paused because it exceeded its rate limit.
    members_held_back,
    /// Connections closed because the member exceeded its rate limit for minutes.
    members_pressing,
    /// Connections refused because the member is banned.
    members_barred,
    /// Connections refused because the member reached its connection limit.
    members_crowded,
    /// Connections closed because the member was silent for too long.
    members_silent,
    /// Members found to use a newer version of the protocol.
    members_newer,
    /// Connections refused because another live process with the same key is connected.
    copies_refused,
    /// Processes that were replaced by another with the same key, because they gave no sign of life in time.
    processes_silent,
    /// Times that a member reported this process as a duplicate without valid proof.
    copies_unproven,
    /// Streams dropped because the member reached its stream limit.
    streams_crowded,
    /// Streams dropped because the protocol's server was too slow to accept them.
    streams_dropped,
    /// Messages not sent because the queue to the member was full.
    messages_overflowed,
    /// Messages not sent because they exceeded the frame size limit.
    messages_oversized,
    /// Messages not sent because the member was not connected.
    messages_unconnected,
}

/// Why a join request was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum JoinFault {
    Hurried,
    Pestered,
    Garbled,
    Oversized,
    OtherCluster,
    Slow,
}

impl Tally {
    pub(super) fn of_join(&self, fault: JoinFault) -> &AtomicU64 {
        match fault {
            JoinFault::Hurried => &self.door_hurried,
            JoinFault::Pestered => &self.door_pestered,
            JoinFault::Garbled => &self.door_garbled,
            JoinFault::Oversized => &self.door_oversized,
            JoinFault::OtherCluster => &self.door_other_cluster,
            JoinFault::Slow => &self.door_slow,
        }
    }
}

/// Increments a counter.
pub(super) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
