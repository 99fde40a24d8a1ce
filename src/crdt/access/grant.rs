//! What a token was given: a role, users, names and actions. Pure.

use std::collections::BTreeSet;

use narun_core::user::is_root;

use super::{Action, Right};

/// The maximum length of a user name or a pattern, in bytes.
const NAME_LEN_MAX: usize = 128;

/// The maximum number of users, of scope patterns, and of action patterns. Every request is matched against them.
const ENTRIES_MAX: usize = 64;

/// The permissions of a token.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Grant {
    #[n(0)]
    pub right: Right,
    /// The users that the holder may run programs as. Applies only to [`Right::Operate`].
    #[n(1)]
    pub run_as: BTreeSet<String>,
    /// Patterns of the names that the holder may see and change. Empty means all names.
    #[n(2)]
    pub scope: BTreeSet<String>,
    /// Patterns of the actions that the holder may take. Empty means all actions of the role.
    #[n(3)]
    pub allow: BTreeSet<String>,
}

impl Grant {
    /// A role without further limits.
    pub fn of(right: Right) -> Self {
        Self { right, run_as: BTreeSet::new(), scope: BTreeSet::new(), allow: BTreeSet::new() }
    }

    pub fn is_scoped(&self) -> bool {
        !self.scope.is_empty()
    }

    /// Whether the holder may run programs as a user. Earlier versions stored tokens with spellings of root.
    pub fn may_run_as(&self, user: &str) -> bool {
        self.run_as.contains(user) && !is_root(user)
    }

    /// Whether a name is in the scope. A pattern that matches `NAME` also covers its parts, which are named
    /// `NAME.PART`.
    pub fn covers(&self, name: &str) -> bool {
        let mut names = std::iter::once(name).chain(name.match_indices('.').map(|(at, _)| &name[..at]));
        self.scope.is_empty() || names.any(|name| self.scope.iter().any(|pattern| matches(pattern, name)))
    }

    /// Whether this grant has the role of `other`, and all of its users and scope patterns.
    pub fn reaches_as_far_as(&self, other: &Self) -> bool {
        let has_names = !self.is_scoped() || (other.is_scoped() && other.scope.is_subset(&self.scope));
        self.right.covers(other.right) && other.run_as.is_subset(&self.run_as) && has_names
    }

    /// Whether the holder may take an action on at least some objects.
    pub fn permits(&self, action: Action) -> bool {
        self.right.covers(action.right()) && self.lists(action) && !(self.is_scoped() && action.is_cluster_wide())
    }

    /// Whether `allow` includes an action, whatever the role.
    pub fn lists(&self, action: Action) -> bool {
        self.allow.is_empty() || self.allow.iter().any(|pattern| matches(pattern, action.word()))
    }

    /// Checks the grant of a new token. The error is a message and, optionally, a hint.
    pub fn check(&self) -> Result<(), (String, Option<String>)> {
        let role = self.right.word();
        for (what, entries) in [("user", &self.run_as), ("scope", &self.scope), ("action", &self.allow)] {
            if entries.len() > ENTRIES_MAX {
                return Err((format!("too many {what}s ({}): the limit is {ENTRIES_MAX}", entries.len()), None));
            }
            let is_text = |it: &&String| !it.is_empty() && it.len() <= NAME_LEN_MAX && !it.contains(char::is_control);
            if let Some(wrong) = entries.iter().find(|entry| !is_text(entry)) {
                return Err((format!("invalid {what} name `{}`", wrong.escape_debug()), None));
            }
        }
        if self.right != Right::Operate && !self.run_as.is_empty() {
            let text = format!("users can be listed only for the role `operate`, not for `{role}`");
            return Err((text, Some("use `--role operate`, or omit `--run-as`".to_owned())));
        }
        if self.right == Right::Admin && self.is_scoped() {
            let text = "an `admin` token cannot have a scope, because its programs can run as root";
            return Err((text.to_owned(), Some("use `--role operate --run-as USER`".to_owned())));
        }
        if let Some(wrong) = self.scope.iter().find(|pattern| pattern.contains(['?', '[', '{', '/', ',', '\'', '"'])) {
            let hint = "a scope is a name, in which `*` stands for any text, as in `shop-*`";
            return Err((format!("invalid scope `{wrong}`"), Some(hint.to_owned())));
        }
        self.allow.iter().try_for_each(|pattern| self.check_action(pattern))
    }

    fn check_action(&self, pattern: &str) -> Result<(), (String, Option<String>)> {
        let mut named = Action::ALL.iter().copied().filter(|action| matches(pattern, action.word())).peekable();
        let Some(first) = named.peek().copied() else {
            let all: Vec<&str> = Action::ALL.iter().map(|action| action.word()).collect();
            return Err((format!("unknown action `{pattern}`"), Some(format!("the actions are {}", all.join(", ")))));
        };
        if named.any(|action| self.permits(action)) {
            return Ok(());
        }
        let suits = |pattern: &String| {
            Action::ALL.iter().any(|action| matches(pattern, action.word()) && first.right().covers(action.right()))
        };
        let hint = match self.allow.iter().all(suits) {
            true => format!("use `--role {}`", first.right().word()),
            false => format!("only `admin` includes all of these actions: create a second token for `{pattern}`"),
        };
        Err(match self.right.covers(first.right()) {
            true => (format!("`{pattern}` affects the whole cluster, so a token with a scope cannot have it"), None),
            false => (format!("the role `{}` does not include the action `{pattern}`", self.right.word()), Some(hint)),
        })
    }
}

/// Whether `text` matches a pattern in which `*` stands for any text.
pub fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once('*') else { return pattern == text };
    let (middle, end) = pattern.rsplit_once('*').unwrap_or(("", pattern));
    let rest = text.strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
    rest.and_then(|rest| middle.split('*').try_fold(rest, |rest, part| Some(rest.split_once(part)?.1))).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(right: Right, scope: &[&str], allow: &[&str]) -> Grant {
        let set = |texts: &[&str]| texts.iter().map(ToString::to_string).collect();
        Grant { scope: set(scope), allow: set(allow), ..Grant::of(right) }
    }

    #[test]
    fn a_star_stands_for_any_text() {
        for (pattern, text, expected) in [
            ("shop", "shop", true),
            ("shop", "shop-web", false),
            ("shop-*", "shop-", true),
            ("shop-*", "shop", false),
            ("*-db", "shop-db", true),
            ("a*a", "a", false),
            ("a*b*c", "a-c-b-c", true),
            ("a*b*c", "a-c-c", false),
            ("*", "", true),
        ] {
            assert_eq!(matches(pattern, text), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn a_scope_covers_the_parts_of_its_names() {
        let shop = grant(Right::Read, &["shop"], &[]);
        assert!(shop.covers("shop") && shop.covers("shop.config.yaml"));
        assert!(!shop.covers("shop-web") && !shop.covers("blog.shop"));
    }

    #[test]
    fn actions_are_limited_by_role_list_and_scope() {
        let permitted = |grant: Grant| -> Vec<&str> {
            Action::ALL.iter().filter(|action| grant.permits(**action)).map(|action| action.word()).collect()
        };
        assert_eq!(permitted(grant(Right::Operate, &["w"], &["workflow.run"])), ["workflow.run"]);
        assert_eq!(permitted(grant(Right::Read, &[], &["job.*"])), ["job.read"]);
        assert_eq!(permitted(grant(Right::Operate, &["w"], &["image.*"])), ["image.download"]);
    }

    #[test]
    fn a_hint_suggests_only_a_role_that_works() {
        let hint = |grant: Grant| grant.check().unwrap_err().1.unwrap();
        assert_eq!(hint(grant(Right::Read, &[], &["workflow.run", "job.read"])), "use `--role operate`");
        assert!(hint(grant(Right::Operate, &[], &["workflow.run", "workflow.approve"])).contains("a second token"));
        assert!(hint(Grant { run_as: ["app".to_owned()].into(), ..Grant::of(Right::Read) }).contains("--role operate"));
    }

    #[test]
    fn a_grant_that_cannot_work_is_refused() {
        for (grant, words) in [
            (grant(Right::Admin, &["a"], &[]), "cannot have a scope"),
            (grant(Right::Read, &["a?"], &[]), "invalid scope"),
            (grant(Right::Read, &[""], &[]), "invalid scope"),
            (grant(Right::Read, &[], &["deploy"]), "unknown action"),
            (grant(Right::Read, &[], &["workflow.run"]), "does not include"),
            (grant(Right::Operate, &["a"], &["node.control"]), "whole cluster"),
        ] {
            let (message, _) = grant.check().unwrap_err();
            assert!(message.contains(words), "{message}");
        }
    }
}
