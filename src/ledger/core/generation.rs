//! The commands on the generations of volumes. Pure.
//!
//! Every restore, move and failover of an instance's volumes has a new generation. The catalog records what a
//! generation means; the ledger only orders them.

use narun_core::ids::InstanceId;

#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct GenerationCommand {
    #[n(0)]
    pub instance: InstanceId,
    /// The latest generation that the proposer knows.
    #[n(1)]
    pub known: u64,
    #[n(2)]
    pub purpose: Purpose,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum Purpose {
    /// Issues a generation for a user's request.
    #[n(0)]
    Raise,
    /// Issues a generation, but only while no node holds the singleton's lease.
    #[n(1)]
    FailOver,
    /// The holder of the singleton's lease is about to start the instance. No earlier generation may start afterwards.
    #[n(2)]
    Start,
}
