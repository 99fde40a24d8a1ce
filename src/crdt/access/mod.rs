//! API tokens and their permissions. Pure.
//!
//! The document `token/<id>` holds the hash of a token's secret, so every node can verify the token and none can reveal
//! it. A token is immutable. Revoking a token deletes its document.

mod action;
mod grant;
mod rule;

use std::collections::BTreeSet;

use narun_core::ids::{NodeKey, ServiceName};
use narun_core::time::Wall;

use crate::document::Content;

pub use action::Action;
pub use grant::{Grant, Limits, Named, matches};
pub use narun_crdt_core::bearer::{Bearer, TokenError};
pub use rule::TokenRule;

/// What the holder of a token may do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum Right {
    /// Read everything except the content of files, binaries and secrets.
    #[n(0)]
    Read,
    /// Deploy, run, stop and change workloads.
    #[n(1)]
    Operate,
    /// Read, and approve workflow runs.
    #[n(2)]
    Approve,
    /// Everything.
    #[n(3)]
    Admin,
}

impl Right {
    pub const ALL: [Self; 4] = [Self::Read, Self::Operate, Self::Approve, Self::Admin];

    /// The name used in options, tables and JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Operate => "operate",
            Self::Approve => "approve",
            Self::Admin => "admin",
        }
    }

    /// Parses a name, ignoring case.
    pub fn of_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|right| right.word().eq_ignore_ascii_case(word))
    }

    /// Whether this right includes `needed`.
    pub fn covers(self, needed: Self) -> bool {
        self == Self::Admin || self == needed || needed == Self::Read
    }
}

/// The stored form of a token.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Token {
    /// The hash of the secret; see [`Token::hash_of`].
    #[n(0)]
    #[cbor(with = "minicbor::bytes")]
    pub hash: [u8; 32],
    #[n(1)]
    pub right: Right,
    /// A free-form name of the holder.
    #[n(2)]
    pub holder: String,
    /// The users that the holder may run programs as. Applies only to [`Right::Operate`].
    #[n(3)]
    pub run_as: BTreeSet<String>,
    #[n(4)]
    pub created: Wall,
    #[n(5)]
    pub expires: Wall,
    /// The node that created the token.
    #[n(6)]
    pub author: NodeKey,
    /// See [`Grant::scope`].
    #[cbor(n(7), default)]
    pub scope: BTreeSet<String>,
    /// See [`Grant::allow`].
    #[cbor(n(8), default)]
    pub allow: BTreeSet<String>,
    /// The name and the creation time of the rule that issued the token. The token is valid only while that rule is.
    #[n(9)]
    pub rule: Option<(ServiceName, Wall)>,
    #[cbor(n(10), default, skip_if = "Limits::is_none")]
    pub limits: Limits,
}

impl Token {
    pub fn grant(&self) -> Grant {
        let (run_as, scope, allow) = (self.run_as.clone(), self.scope.clone(), self.allow.clone());
        Grant { run_as, scope, allow, limits: self.limits.clone(), ..Grant::of(self.right) }
    }

    /// The hash that nodes store instead of the secret. Versions before 0.13 would ignore a token's scope, actions and
    /// rule, so a token with any of them has a hash that those versions never compute. The same goes for 0.13 and
    /// its limits.
    pub fn hash_of(&self, secret: &[u8; 32]) -> [u8; 32] {
        match self.scope.is_empty() && self.allow.is_empty() && self.rule.is_none() {
            _ if !self.limits.is_none() => blake3::derive_key("narun 0.14 limited token", secret),
            true => *blake3::hash(secret).as_bytes(),
            false => blake3::derive_key("narun 0.13 limited token", secret),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        minicbor::to_vec(self).expect("encoding into memory cannot fail")
    }

    /// Decodes the token in a document. Returns `None` if it was revoked or written by a later version.
    pub fn of(document: &Content) -> Option<Self> {
        let body = document.revisions.get(&document.current?).filter(|_| document.deleted_at.is_none())?;
        minicbor::decode(body).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rights_cover_what_they_should() {
        let covered = |right: Right| Right::ALL.into_iter().filter(move |needed| right.covers(*needed));
        assert_eq!(covered(Right::Read).collect::<Vec<_>>(), [Right::Read]);
        assert_eq!(covered(Right::Operate).collect::<Vec<_>>(), [Right::Read, Right::Operate]);
        assert_eq!(covered(Right::Approve).collect::<Vec<_>>(), [Right::Read, Right::Approve]);
        assert_eq!(covered(Right::Admin).collect::<Vec<_>>(), Right::ALL);
        assert_eq!(Right::of_word("Operate"), Some(Right::Operate));
    }
}
