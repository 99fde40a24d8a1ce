//! The members that have left or were removed, for `narun node list`. Pure.

use std::time::Duration;

use narun_core::ids::{NodeKey, NodeName};
use narun_core::time::Wall;
use narun_crdt::trust::{Gone, GoneCause};

/// How long a former member is listed: long enough for a user who looks once a day.
const LISTED_FOR: Duration = Duration::from_secs(24 * 3_600);

/// A former member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Departed {
    pub key: NodeKey,
    pub name: NodeName,
    pub at: Wall,
    /// The member that removed it, unless it left by itself.
    pub removed_by: Option<NodeName>,
}

impl Departed {
    /// `None` for a node whose admission was void.
    pub(crate) fn of(key: &NodeKey, gone: &Gone) -> Option<Self> {
        let (at, removed_by) = match &gone.cause {
            GoneCause::Left(at) => (*at, None),
            GoneCause::Removed { by, at } => (*at, Some(by.clone())),
            GoneCause::Unvouched { .. } | GoneCause::NameTaken { .. } => return None,
        };
        Some(Self { key: *key, name: gone.name.clone(), at, removed_by })
    }

    pub fn is_listed(&self, now: Wall) -> bool {
        now.since(self.at) < LISTED_FOR
    }
}
