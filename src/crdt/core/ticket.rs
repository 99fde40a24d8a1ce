//! Tickets, which let non-members join. Pure.
//!
//! A ticket names the cluster and the issuing node, so that the joining node can authenticate both before it reveals
//! the secret. Only the issuing node redeems a ticket, and it durably consumes one use before it responds.

use std::fmt;
use std::str::FromStr;

use data_encoding::BASE32_NOPAD;

use narun_core::ids::{ClusterId, NodeKey};
use narun_core::time::Wall;

/// The prefix of the text form, which identifies the type and the version.
pub const PREFIX: &str = "narun1";

/// The length limit of the text form: twice the base 32 size of the fixed fields and 8 addresses of 64 bytes.
const TEXT_LEN_MAX: usize = 2048;

/// A ticket, including its secret. Any node that has it can become a member.
#[derive(Clone, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Ticket {
    #[n(0)]
    pub cluster: ClusterId,
    /// The issuing node, which is the only node that can redeem the ticket.
    #[n(1)]
    pub maker: NodeKey,
    /// The issuing node's `HOST:PORT` addresses.
    #[n(2)]
    pub addresses: Vec<String>,
    #[n(3)]
    #[cbor(with = "minicbor::bytes")]
    pub secret: [u8; 32],
    /// The expiry time, by the issuing node's clock.
    #[n(4)]
    pub expires: Wall,
    /// The number of uses at creation.
    #[n(5)]
    pub uses: u32,
}

impl Ticket {
    /// An identifier that does not reveal the secret: the first digits of the secret's hash.
    pub fn id(&self) -> String {
        ticket_id(&self.secret)
    }
}

/// The identifier of the ticket with this secret.
pub fn ticket_id(secret: &[u8; 32]) -> String {
    blake3::hash(secret).to_hex()[..12].to_owned()
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Ticket({}, expires {})", self.id(), self.expires)
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = minicbor::to_vec(self).expect("encoding into memory cannot fail");
        let check = blake3::hash(&bytes);
        bytes.extend_from_slice(&check.as_bytes()[..4]);
        write!(f, "{PREFIX}{}", BASE32_NOPAD.encode(&bytes).to_ascii_lowercase())
    }
}

/// Why a string is not a valid ticket.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// The prefix is missing.
    #[error("invalid ticket: a ticket starts with `{PREFIX}`")]
    Prefix,
    /// The prefix belongs to another version.
    #[error("this ticket was created by a newer version of narun")]
    Newer,
    /// The ticket is truncated or mistyped.
    #[error("the ticket is truncated or mistyped: copy all of it, without spaces or line breaks")]
    Damaged,
}

impl FromStr for Ticket {
    type Err = TicketError;

    fn from_str(text: &str) -> Result<Self, TicketError> {
        let text = text.trim();
        let Some(body) = text.strip_prefix(PREFIX) else {
            let digit = text.strip_prefix("narun").and_then(|rest| rest.chars().next());
            return Err(if digit.is_some_and(|c| c.is_ascii_digit()) {
                TicketError::Newer
            } else {
                TicketError::Prefix
            });
        };
        if body.len() > TEXT_LEN_MAX {
            return Err(TicketError::Damaged);
        }
        let bytes = BASE32_NOPAD.decode(body.to_ascii_uppercase().as_bytes()).map_err(|_| TicketError::Damaged)?;
        let split = bytes.len().checked_sub(4).ok_or(TicketError::Damaged)?;
        let (bytes, check) = bytes.split_at(split);
        if blake3::hash(bytes).as_bytes()[..4] != *check {
            return Err(TicketError::Damaged);
        }
        minicbor::decode(bytes).map_err(|_| TicketError::Damaged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticket() -> Ticket {
        Ticket {
            cluster: ClusterId([1; 32]),
            maker: NodeKey([2; 32]),
            addresses: vec!["127.0.0.1:7000".into()],
            secret: [3; 32],
            expires: Wall(1_000),
            uses: 1,
        }
    }

    #[test]
    fn a_ticket_survives_its_text() {
        let text = ticket().to_string();
        assert_eq!(text.parse::<Ticket>().unwrap(), ticket());
        assert_eq!(format!(" {text}\n").parse::<Ticket>().unwrap(), ticket());
    }

    #[test]
    fn every_cut_or_mistyped_ticket_is_refused() {
        let text = ticket().to_string();
        assert_eq!("hello".parse::<Ticket>(), Err(TicketError::Prefix));
        assert_eq!("".parse::<Ticket>(), Err(TicketError::Prefix));
        assert_eq!("narun2abc".parse::<Ticket>(), Err(TicketError::Newer));
        for end in PREFIX.len()..text.len() {
            assert_eq!(text[..end].parse::<Ticket>(), Err(TicketError::Damaged), "cut at {end}");
        }
        for at in PREFIX.len()..text.len() {
            let other = if text.as_bytes()[at] == b'a' { "b" } else { "a" };
            let mut wrong = text.clone();
            wrong.replace_range(at..=at, other);
            assert!(wrong.parse::<Ticket>().is_err(), "mistyped at {at}");
        }
    }

    #[test]
    fn a_ticket_does_not_show_its_secret_in_debug_output() {
        let shown = format!("{:?}", ticket());
        assert!(!shown.contains("0303") && !shown.contains("3, 3"), "{shown}");
    }
}
