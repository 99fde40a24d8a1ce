//! The versions of the ledger's rules. Pure.
//!
//! All voters must compute the same state from the same log, so the rules of a release apply only from a log entry on.
//! The leader proposes that entry once every member runs the release. Before that entry, a command that an earlier
//! voter could not read in full is rejected (`Command::needs`). After it, only members of that release or a later one
//! are chosen as voters.
//!
//! Nodes learn of an upgrade from their renewals, so a request that depends on the rules of 0.13.0 waits while all
//! members support them and the node has not seen them apply. The rules of 0.14.0 need no such wait: the leader
//! proposes them in the same entry as those of 0.13.0, before it grants a lease.

/// The rules of a release. A number rather than an enum, so that a node can read the rules of later releases.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(transparent)]
pub struct Rules(#[n(0)] u32);

impl Rules {
    /// The rules of 0.12.1, which every log starts with.
    pub const V0_12: Self = Self(0);
    /// Adds the cron jobs of workflows, surveys, states and the current rules for plans and approvals.
    pub const V0_13: Self = Self(1);
    /// Adds timetables, the adoption of attempts, the queue of events, and the setting for the grace period.
    pub const V0_14: Self = Self(2);
    pub const LATEST: Self = Self::V0_14;
}
