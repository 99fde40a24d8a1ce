//! Decodes foca's packets into their sender and membership updates. Pure.
//!
//! foca trusts everything in a packet, so this node inspects each packet first. The sender must be the authenticated
//! peer of the connection, and updates about third parties may be dropped or downgraded before foca sees them.

use bytes::{Buf, BufMut};
use foca::{Codec, Header, Incarnation, Member, PostcardCodec, State};

use narun_core::ids::NodeKey;

/// A member's SWIM identity.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct SwimId {
    pub(super) key: [u8; 32],
    /// Has the boot counter in its upper bits, so that a restarted node overrides earlier updates about itself.
    pub(super) boot_id: u64,
}

/// The number of low bits that count the renewals between two boots.
const BOOT_SHIFT: u32 = 24;

impl SwimId {
    /// The first identity of a boot.
    pub(super) fn at_boot(key: NodeKey, boot: u64) -> Self {
        Self { key: key.0, boot_id: boot << BOOT_SHIFT }
    }
}

/// The boot counter of an identity.
pub(super) fn boot_of(boot_id: u64) -> u64 {
    boot_id >> BOOT_SHIFT
}

impl foca::Identity for SwimId {
    type Addr = [u8; 32];

    fn renew(&self) -> Option<Self> {
        Some(Self { key: self.key, boot_id: self.boot_id.checked_add(1)? })
    }

    fn addr(&self) -> [u8; 32] {
        self.key
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.boot_id > adversary.boot_id
    }
}

/// A decoded packet.
pub(super) struct Packet {
    pub(super) header: Header<SwimId>,
    pub(super) updates: Vec<Member<SwimId>>,
}

impl Packet {
    /// Returns `None` if the bytes are malformed, truncated or followed by trailing data.
    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let header = PostcardCodec.decode_header(&mut bytes).ok()?;
        let mut updates = Vec::new();
        if !bytes.is_empty() {
            for _ in 0..bytes.try_get_u16().ok()? {
                updates.push(PostcardCodec.decode_member(&mut bytes).ok()?);
            }
        }
        bytes.is_empty().then_some(Self { header, updates })
    }

    /// Encodes the packet in foca's format.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let count = u16::try_from(self.updates.len())
            .expect("a packet holds what was decoded from one, which counts in 16 bits");
        PostcardCodec.encode_header(&self.header, &mut bytes).expect("encoding into memory cannot fail");
        if count > 0 {
            bytes.put_u16(count);
        }
        for update in &self.updates {
            PostcardCodec.encode_member(update, &mut bytes).expect("encoding into memory cannot fail");
        }
        bytes
    }
}

/// The sender's identity and incarnation in a packet that foca encoded.
pub(super) fn sender(mut bytes: &[u8]) -> Option<(SwimId, Incarnation)> {
    let header: Header<SwimId> = PostcardCodec.decode_header(&mut bytes).ok()?;
    Some((header.src, header.src_incarnation))
}

/// Converts from foca's member state.
pub(super) fn liveness(state: State) -> super::Liveness {
    match state {
        State::Alive => super::Liveness::Alive,
        State::Suspect => super::Liveness::Suspect,
        State::Down => super::Liveness::Down,
    }
}

/// Converts to foca's member state.
pub(super) fn state(liveness: super::Liveness) -> State {
    match liveness {
        super::Liveness::Alive => State::Alive,
        super::Liveness::Suspect => State::Suspect,
        super::Liveness::Down => State::Down,
    }
}
