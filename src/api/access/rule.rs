//! What a route requires of its caller. Pure.

use std::collections::BTreeMap;

use narun_crdt::access::Action;

/// The access rule of a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Rule {
    pub(crate) name: &'static str,
    /// The token must allow one of these actions, unless there are none. The first is the route's own; the others
    /// include the route because their commands need it. `None` if the route requires no token.
    pub(crate) actions: Option<Actions>,
    /// The kind of the object that the path names, which must be in the token's scope.
    pub(crate) object: Option<&'static str>,
    /// Whether successful requests are recorded in the audit log.
    pub(crate) is_noted: bool,
    /// Whether the entry has the request's body, and not only its query.
    pub(crate) notes_body: bool,
}

impl Rule {
    /// The rule for a path or method that does not exist.
    pub(crate) const UNKNOWN: Self =
        Self { name: "", actions: Some(ANY_TOKEN), object: None, is_noted: false, notes_body: false };

    /// The role that the route requires.
    #[cfg(test)]
    pub(crate) fn right(&self) -> Option<narun_crdt::access::Right> {
        Some(self.actions?.first().map_or(narun_crdt::access::Right::Read, |action| action.right()))
    }
}

pub(crate) type Actions = &'static [Action];

pub(crate) const ANY_TOKEN: Actions = &[];

/// The rules by method and path.
pub(crate) type Rules = BTreeMap<(&'static str, &'static str), Rule>;
