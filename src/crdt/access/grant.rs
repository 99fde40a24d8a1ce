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
    #[cbor(n(4), default, skip_if = "Limits::is_none")]
    pub limits: Limits,
    /// The parts of the apps in the scope. They are added for each request.
    #[cbor(skip)]
    pub parts: BTreeSet<String>,
}

/// The limits of a token that versions before 0.14 do not know.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Limits {
    /// Patterns of the hosts that the holder may give a route. Empty means all hosts.
    #[n(0)]
    pub hosts: BTreeSet<String>,
    /// The memory of all programs in the scope, in MiB.
    #[n(1)]
    pub memory_mb: Option<u64>,
}

impl Limits {
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }

    pub fn allows_host(&self, host: &str) -> bool {
        self.hosts.is_empty() || self.hosts.iter().any(|pattern| matches(pattern, host))
    }

    fn includes(&self, other: &Self) -> bool {
        (self.hosts.is_empty() || (!other.hosts.is_empty() && other.hosts.is_subset(&self.hosts)))
            && self.memory_mb.is_none_or(|own| other.memory_mb.is_some_and(|other| other <= own))
    }
}

/// The kind of a name. A scope covers every kind, but the name of a part opens only that part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Named {
    /// A service or a schedule, also as the owner of instances, volumes and builds.
    Service,
    /// A secret or a shared file. A part has those named `PART.SOMETHING`.
    Input,
    Other,
}

impl Named {
    /// The kind of the objects for which messages, events and problems use a word.
    pub fn of(word: &str) -> Self {
        match word.strip_prefix("deleted ").unwrap_or(word) {
            "service" | "schedule" | "cron" | "instance" | "volume" | "snapshot" | "route" => Self::Service,
            "instance of" | "program of" | "earlier revision of" | "build" => Self::Service,
            "secret" | "shared file" | "file" => Self::Input,
            _ => Self::Other,
        }
    }
}

impl Grant {
    /// A role without further limits.
    pub fn of(right: Right) -> Self {
        let [run_as, scope, allow, parts] = Default::default();
        Self { right, run_as, scope, allow, limits: Limits::default(), parts }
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
    pub fn covers(&self, kind: Named, name: &str) -> bool {
        let owners = || name.match_indices('.').map(|(at, _)| &name[..at]);
        let is_of_part = match kind {
            Named::Service => self.parts.contains(name),
            Named::Input => owners().any(|owner| self.parts.contains(owner)),
            Named::Other => false,
        };
        let is_matched = |name| self.scope.iter().any(|pattern| matches(pattern, name));
        self.scope.is_empty() || is_of_part || owners().chain([name]).any(is_matched)
    }

    /// Whether this grant has the role of `other`, all of its users and scope patterns, and no further limits.
    pub fn reaches_as_far_as(&self, other: &Self) -> bool {
        let has_names = !self.is_scoped() || (other.is_scoped() && other.scope.is_subset(&self.scope));
        self.right.covers(other.right)
            && other.run_as.is_subset(&self.run_as)
            && has_names
            && self.limits.includes(&other.limits)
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
        for (what, entries) in
            [("user", &self.run_as), ("scope", &self.scope), ("action", &self.allow), ("host", &self.limits.hosts)]
        {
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
        self.check_limits()?;
        self.allow.iter().try_for_each(|pattern| self.check_action(pattern))
    }

    fn check_limits(&self) -> Result<(), (String, Option<String>)> {
        let refuse = |text: &str, hint: &str| Err((text.to_owned(), Some(hint.to_owned())));
        let is_host = |it: &&String| it.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"*.-_".contains(&byte));
        if let Some(wrong) = self.limits.hosts.iter().find(|it| !is_host(it)) {
            let hint = "give ASCII host names without a scheme, port or path, as in `shop.example,*.shop.example`";
            return refuse(&format!("invalid host `{wrong}`"), hint);
        }
        if self.right != Right::Operate && !self.limits.is_none() {
            return refuse("hosts and memory can be limited only for the role `operate`", "use `--role operate`");
        }
        match self.limits.memory_mb {
            Some(_) if !self.is_scoped() => refuse("a limit on memory applies to a scope", "add `--scope`"),
            Some(0) => refuse("the limit on memory must be at least 1 MiB", "give a size, such as `4G`"),
            _ => Ok(()),
        }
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
        assert!(shop.covers(Named::Other, "shop") && shop.covers(Named::Other, "shop.config.yaml"));
        assert!(!shop.covers(Named::Other, "shop-web") && !shop.covers(Named::Other, "blog.shop"));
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
