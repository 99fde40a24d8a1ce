//! IP networks in CIDR notation. Pure.

use std::net::IpAddr;
use std::str::FromStr;

/// An IP address or a CIDR network.
#[derive(Clone, Copy, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Cidr {
    #[n(0)]
    address: IpAddr,
    /// The prefix length.
    #[n(1)]
    bits: u8,
}

impl Cidr {
    /// The address and the prefix length.
    pub fn network(self) -> (IpAddr, u8) {
        (self.address, self.bits)
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        let bits = |address: IpAddr| match address {
            IpAddr::V4(address) => (u128::from(address.to_bits()) << 96, false),
            IpAddr::V6(address) => (address.to_bits(), true),
        };
        let ((own, kind), (other, other_kind)) = (bits(self.address), bits(address));
        let rest = 128 - u32::from(self.bits);
        kind == other_kind && own.checked_shr(rest) == other.checked_shr(rest)
    }
}

impl std::fmt::Display for Cidr {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.address, self.bits) {
            (IpAddr::V4(_), 32) | (IpAddr::V6(_), 128) => write!(out, "{}", self.address),
            (address, bits) => write!(out, "{address}/{bits}"),
        }
    }
}

impl FromStr for Cidr {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong =
            || format!("invalid address or network `{text}`: expected a form such as `10.0.0.1` or `10.0.0.0/8`");
        let (address, bits) = text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let address: IpAddr = address.trim().parse().map_err(|_| wrong())?;
        let most = if address.is_ipv4() { 32 } else { 128 };
        let bits = bits.map_or(Ok(most), |bits| bits.trim().parse().map_err(|_| wrong()))?;
        if bits > most { Err(wrong()) } else { Ok(Self { address, bits }) }
    }
}
