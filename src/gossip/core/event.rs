//! What the network reports to the engine. Pure.

use narun_core::ids::{NodeKey, NodeName};
use narun_crdt::admission::Signed;

/// What the transport reports. Only messages from members arrive this way.
#[derive(Clone, Debug)]
pub enum NetworkEvent {
    /// A connection to this member is established.
    Connected(NodeKey),
    /// The last connection to this member broke. This is evidence, not proof, that the member is down.
    Broken(NodeKey),
    /// A member that this node does not keep connected could not be dialled for a stream.
    Unreachable(NodeKey),
    /// This node dialled a member successfully.
    Reached {
        node: NodeKey,
        /// The address as `HOST:PORT`: as given, then as resolved if that differs.
        addresses: Vec<String>,
    },
    /// This host's addresses have changed to these, best first.
    Moved(Vec<String>),
    /// This member responded, but treats this node as a non-member.
    ShutOut(NodeKey),
    /// Unverified statements about this node's membership, returned by a member's join server.
    MembershipProof(Vec<Signed>),
    /// A raw message from a member.
    Message {
        /// Authenticated by the connection.
        from: NodeKey,
        /// Not yet decoded or validated.
        bytes: Vec<u8>,
    },
}

/// A request to become a member.
#[derive(Clone, Debug)]
pub struct Admit {
    /// Authenticated by the connection.
    pub key: NodeKey,
    /// The requested name.
    pub name: NodeName,
    pub addresses: Vec<String>,
    /// The secret from the node's ticket.
    pub secret: [u8; 32],
    /// The version of narun that the node runs.
    pub version: String,
}
