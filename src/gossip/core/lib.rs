//! Membership and the propagation of updates. Pure.
//!
//! `message` defines the messages between members; `membership` is SWIM; `dissemination` broadcasts updates
//! immediately; `sync` repairs what the broadcast missed.
//!
//! The steps below describe a full mesh. In a cluster of more than 16 members, a node stays connected only to its
//! `neighbors`, probes only them, and floods suspicions and updates through them (`docs/design/network.md`).
//!
//! # Membership
//!
//! Signed admissions and removals in the catalog (`crdt/trust`) determine who is a *member*; gossip never changes that.
//! `membership` determines each member's *health*:
//!
//! 1. Two members that connect exchange a hello with their SWIM identity and incarnation. These twenty bytes
//!    immediately mark a restarted or reconnected member as alive.
//! 2. Once a second each member probes one other member, and half a second later probes it indirectly through three
//!    more. A member that does not respond becomes *suspect*, as does a member whose connection has been broken for a
//!    second. A node that loses all its connections at once suspects no member because of that.
//! 3. The suspicion spreads in milliseconds. Every node that is connected to the suspect queries it, and the suspect
//!    refutes with a higher incarnation. A node that receives no refutation within three seconds (1.5 if its own
//!    connection broke) marks the suspect *down*.
//! 4. A node that is still connected to a member queries it before believing a report that it is down. A member that
//!    learns that it was marked down renews its identity, which overrides all updates about the previous identity.
//! 5. A node that woke up late, misses responses or had to refute multiplies the timeouts of steps 2 and 3 by up to
//!    nine. After a stall it reads its backlog before it acts on expired timers.
//!
//! So a killed process is down on all nodes after 2.6 s, and a silent host after seven to ten seconds. Neither a
//! stalled node nor a single broken link causes another member to be marked down.
//!
//! # Propagation of updates
//!
//! 1. An update (a document change or a node's record) is broadcast immediately, in two hops. Keys form a ring; the
//!    author sends the update to one random member in each of twenty arcs, and that member forwards it to the rest of
//!    its arc. A small update is broadcast twice. (`dissemination`)
//! 2. A tenth of a second later each node announces the update's ID to three peers, evenly spaced on the ring. A peer
//!    that lacks the update requests it.
//! 3. Every ten seconds, and after each new connection, two members compare the roots of their hash trees. If the roots
//!    differ, they compare buckets, then items, and send what is missing in repairs of at most 256 KiB. (`sync`)
//!
//! With 300 nodes, links of 0.2 to 80 ms and 1% message loss, 99% of the nodes have a change after 130 ms, all have it
//! within a second, and each node receives one duplicate. Two members that are in sync exchange 75 bytes.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod dissemination;
pub mod event;
pub mod membership;
pub mod message;
pub mod neighbors;
pub mod sync;
