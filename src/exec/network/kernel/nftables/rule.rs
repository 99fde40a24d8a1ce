//! Builds an nftables rule from conditions and one action. Part of a shell.
//!
//! A condition loads a value into the first register and compares it. The attributes of an expression are numbered as
//! in `nft_NAME_attributes` of `nf_tables.h`.

use narun_core::network::subnet::Subnet;

use super::Map;
use crate::network::kernel::netlink::Attributes;

/// The first of the 32-bit registers.
const REGISTER: i32 = libc::NFT_REG32_00;

/// Bits of `ct state` and `ct status`.
const STATE_INVALID: u32 = 1;
const STATE_ESTABLISHED_OR_RELATED: u32 = 2 | 4;
const STATUS_DNAT: u32 = 1 << 5;

/// `nft_fib_result` and `nft_fib_flags`.
const FIB_RESULT_OIF: i32 = 1;
const FIB_RESULT_ADDRTYPE: i32 = 3;
const FIB_SADDR: i32 = 1;
const FIB_DADDR: i32 = 1 << 1;
const FIB_IIF: i32 = 1 << 3;

/// `nft_socket_keys`.
const SOCKET_CGROUPV2: i32 = 3;

const ICMP_PORT_UNREACHABLE: u8 = 3;

/// A field of a packet.
#[derive(Clone, Copy)]
pub(crate) enum Field {
    Source,
    Destination,
    Protocol,
    /// The destination port.
    Port,
    /// The ID of the sending socket's cgroup, or of its ancestor, at this depth.
    Cgroup(u8),
}

impl Field {
    /// The type and the length of a value with these fields. Only `nft` reads the type, to print the value.
    pub(super) fn concatenation(fields: &[Self]) -> (i32, i32) {
        let kind = |field: &Self| match field {
            Self::Source | Self::Destination => 7,
            Self::Protocol => 12,
            Self::Port => 13,
            Self::Cgroup(_) => 46,
        };
        fields.iter().fold((0, 0), |(all, len), field| (all << 6 | kind(field), len + 4 * field.registers()))
    }

    fn registers(self) -> i32 {
        if matches!(self, Self::Cgroup(_)) { 2 } else { 1 }
    }
}

#[derive(Default)]
pub(crate) struct Rule(Attributes);

fn new() -> Attributes {
    Attributes::default()
}

/// A constant; see `nft_data_attributes`.
pub(super) fn value(bytes: &[u8]) -> Attributes {
    new().bytes(1, bytes)
}

impl Rule {
    // Conditions.

    pub(crate) fn equals(self, field: Field, bytes: &[u8]) -> Self {
        self.load(field, REGISTER).compare(libc::NFT_CMP_EQ, bytes)
    }

    pub(crate) fn within(self, field: Field, subnet: Subnet) -> Self {
        let masked = self.load(field, REGISTER).mask(subnet.mask().octets());
        masked.compare(libc::NFT_CMP_EQ, &subnet.address(0).octets())
    }

    pub(crate) fn input_is(self, name: &[u8]) -> Self {
        let mut padded = name.to_vec();
        padded.resize(libc::IFNAMSIZ, 0);
        self.meta(libc::NFT_META_IIFNAME, REGISTER).compare(libc::NFT_CMP_EQ, &padded)
    }

    pub(crate) fn input_starts(self, prefix: &str) -> Self {
        self.meta(libc::NFT_META_IIFNAME, REGISTER).compare(libc::NFT_CMP_EQ, prefix.as_bytes())
    }

    pub(crate) fn output_starts(self, prefix: &str) -> Self {
        self.meta(libc::NFT_META_OIFNAME, REGISTER).compare(libc::NFT_CMP_EQ, prefix.as_bytes())
    }

    pub(crate) fn output_does_not_start(self, prefix: &str) -> Self {
        self.meta(libc::NFT_META_OIFNAME, REGISTER).compare(libc::NFT_CMP_NEQ, prefix.as_bytes())
    }

    /// Matches if a reply would not leave through the interface on which the packet arrived.
    pub(crate) fn foreign_source(self) -> Self {
        self.route(FIB_RESULT_OIF, FIB_SADDR | FIB_IIF).compare(libc::NFT_CMP_EQ, &[0; 4])
    }

    pub(crate) fn for_host(self) -> Self {
        let local = u32::from(libc::RTN_LOCAL).to_ne_bytes();
        self.route(FIB_RESULT_ADDRTYPE, FIB_DADDR).compare(libc::NFT_CMP_EQ, &local)
    }

    pub(crate) fn established(self) -> Self {
        self.connection_has(libc::NFT_CT_STATE, STATE_ESTABLISHED_OR_RELATED)
    }

    pub(crate) fn invalid(self) -> Self {
        self.connection_has(libc::NFT_CT_STATE, STATE_INVALID)
    }

    /// Matches if the connection's destination was translated.
    pub(crate) fn translated(self) -> Self {
        self.connection_has(libc::NFT_CT_STATUS, STATUS_DNAT)
    }

    /// Matches if the map has an entry for the packet.
    pub(crate) fn listed(self, (map, fields): Map<'_>) -> Self {
        self.load_all(fields).push("lookup", new().text(1, map).number(2, REGISTER).number(3, REGISTER))
    }

    /// Matches if the set contains the packet's fields.
    pub(crate) fn member_of(self, (set, fields): Map<'_>) -> Self {
        self.load_all(fields).push("lookup", new().text(1, set).number(2, REGISTER))
    }

    // Actions.

    pub(crate) fn accept(self) -> Self {
        self.verdict(libc::NF_ACCEPT)
    }

    pub(crate) fn discard(self) -> Self {
        self.verdict(libc::NF_DROP)
    }

    /// Discards the packet, and makes the sender's connection fail at once.
    pub(crate) fn reject(self) -> Self {
        self.push("reject", new().number(1, libc::NFT_REJECT_ICMP_UNREACH).bytes(2, &[ICMP_PORT_UNREACHABLE]))
    }

    pub(crate) fn masquerade(self) -> Self {
        self.push("masq", new())
    }

    /// Replaces the destination with the map's value for the packet, if there is one.
    pub(crate) fn translate(self, map: Map<'_>) -> Self {
        let nat = new().number(1, libc::NFT_NAT_DNAT).number(2, libc::NFPROTO_IPV4);
        self.listed(map).push("nat", nat.number(3, REGISTER).number(5, REGISTER + 1))
    }

    pub(super) fn expressions(self) -> Attributes {
        self.0
    }

    // Expressions.

    fn push(self, name: &str, data: Attributes) -> Self {
        Self(self.0.nest(1, new().text(1, name).nest(2, data)))
    }

    fn load_all(self, fields: &[Field]) -> Self {
        let load = |(rule, at): (Self, i32), field: &Field| (rule.load(*field, at), at + field.registers());
        fields.iter().fold((self, REGISTER), load).0
    }

    fn load(self, field: Field, register: i32) -> Self {
        let (base, offset, len) = match field {
            Field::Source => (libc::NFT_PAYLOAD_NETWORK_HEADER, 12, 4),
            Field::Destination => (libc::NFT_PAYLOAD_NETWORK_HEADER, 16, 4),
            Field::Port => (libc::NFT_PAYLOAD_TRANSPORT_HEADER, 2, 2),
            Field::Protocol => return self.meta(libc::NFT_META_L4PROTO, register),
            Field::Cgroup(depth) => {
                return self
                    .push("socket", new().number(1, SOCKET_CGROUPV2).number(2, register).number(3, depth.into()));
            }
        };
        self.push("payload", new().number(1, register).number(2, base).number(3, offset).number(4, len))
    }

    fn meta(self, key: i32, register: i32) -> Self {
        self.push("meta", new().number(1, register).number(2, key))
    }

    fn route(self, result: i32, flags: i32) -> Self {
        self.push("fib", new().number(1, REGISTER).number(2, result).number(3, flags))
    }

    fn connection_has(self, key: i32, bits: u32) -> Self {
        let loaded = self.push("ct", new().number(1, REGISTER).number(2, key));
        loaded.mask(bits.to_ne_bytes()).compare(libc::NFT_CMP_NEQ, &[0; 4])
    }

    fn mask(self, mask: [u8; 4]) -> Self {
        let registers = new().number(1, REGISTER).number(2, REGISTER).number(3, 4);
        self.push("bitwise", registers.nest(4, value(&mask)).nest(5, value(&[0; 4])))
    }

    fn compare(self, operator: i32, bytes: &[u8]) -> Self {
        self.push("cmp", new().number(1, REGISTER).number(2, operator).nest(3, value(bytes)))
    }

    fn verdict(self, code: i32) -> Self {
        let verdict = new().nest(2, new().number(1, code));
        self.push("immediate", new().number(1, libc::NFT_REG_VERDICT).nest(2, verdict))
    }
}
