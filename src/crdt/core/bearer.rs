//! The text form of an API token. Pure.

use std::fmt;
use std::str::FromStr;

use data_encoding::BASE32_NOPAD;

use narun_core::ids::ClusterId;

use crate::ticket::ticket_id;

/// The prefix of the text form, which identifies the type and the version.
const PREFIX: &str = "naruntoken1";

/// The cluster ID, the secret, and a checksum (the first bytes of their hash) that detects typos.
const BYTES_LEN: usize = 32 + 32 + CHECK_LEN;
const CHECK_LEN: usize = 4;

/// The form of a token that its holder has.
#[derive(Clone, PartialEq, Eq)]
pub struct Bearer {
    /// The token's cluster. A client never sends the token to another cluster.
    pub cluster: ClusterId,
    pub secret: [u8; 32],
}

impl Bearer {
    /// An identifier that does not reveal the secret.
    pub fn id(&self) -> String {
        ticket_id(&self.secret)
    }
}

impl fmt::Debug for Bearer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Bearer({})", self.id())
    }
}

impl fmt::Display for Bearer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = [self.cluster.0, self.secret].concat();
        let check = blake3::hash(&bytes);
        bytes.extend_from_slice(&check.as_bytes()[..CHECK_LEN]);
        write!(f, "{PREFIX}{}", BASE32_NOPAD.encode(&bytes).to_ascii_lowercase())
    }
}

/// Why a string is not a valid token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The prefix is missing.
    #[error("invalid token: a token starts with `{PREFIX}`")]
    Prefix,
    /// The string is a join ticket.
    #[error("this is a ticket for joining the cluster, not an API token")]
    Ticket,
    /// The token is truncated or mistyped.
    #[error("the token is truncated or mistyped: copy all of it, without spaces or line breaks")]
    Damaged,
}

impl FromStr for Bearer {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        // Users often copy the surrounding quotes too.
        let text = text.trim_matches(|one: char| one.is_whitespace() || matches!(one, '"' | '\''));
        let body = text.strip_prefix(PREFIX).ok_or_else(|| match text.starts_with("narun1") {
            true => TokenError::Ticket,
            false => TokenError::Prefix,
        })?;
        if body.len() > BYTES_LEN * 2 {
            return Err(TokenError::Damaged);
        }
        let bytes = BASE32_NOPAD.decode(body.to_ascii_uppercase().as_bytes()).map_err(|_| TokenError::Damaged)?;
        let bytes: [u8; BYTES_LEN] = bytes.try_into().map_err(|_| TokenError::Damaged)?;
        let (content, check) = bytes.split_at(BYTES_LEN - CHECK_LEN);
        if blake3::hash(content).as_bytes()[..CHECK_LEN] != *check {
            return Err(TokenError::Damaged);
        }
        let half = |from: usize| *content[from..].first_chunk().expect("two halves of 32 bytes");
        Ok(Self { cluster: ClusterId(half(0)), secret: half(32) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_its_text_and_no_damage() {
        let token = Bearer { cluster: ClusterId([1; 32]), secret: [3; 32] };
        let text = token.to_string();
        assert_eq!(format!(" {text}\n").parse::<Bearer>().unwrap(), token);
        assert_eq!("narun1abc".parse::<Bearer>(), Err(TokenError::Ticket));
        assert_eq!("".parse::<Bearer>(), Err(TokenError::Prefix));
        for end in PREFIX.len()..text.len() {
            assert_eq!(text[..end].parse::<Bearer>(), Err(TokenError::Damaged), "cut at {end}");
        }
        for at in PREFIX.len()..text.len() {
            let other = if text.as_bytes()[at] == b'a' { "b" } else { "a" };
            let mut wrong = text.clone();
            wrong.replace_range(at..=at, other);
            assert!(wrong.parse::<Bearer>().is_err(), "mistyped at {at}");
        }
        assert!(!format!("{token:?}").contains("3, 3"));
    }
}
