//! The names of the secrets that hold registry logins, and which of them applies to a pull. Pure.
//!
//! A name is `[OWNER.]registry:HOST[+SEGMENT...]`. The segments start the repositories to which the login applies; a
//! secret's name cannot have a slash. `OWNER` tells apart the logins for one prefix, and puts the name into a scope.

use std::collections::BTreeSet;

use super::{Reference, registry_name};
use crate::ids::{SecretName, ServiceName};

const MARKER: &str = "registry:";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoginName {
    pub owner: Option<String>,
    /// `HOST` or `HOST/PATH`.
    pub prefix: String,
}

impl LoginName {
    pub fn of_secret(name: &str) -> Option<Self> {
        let (owner, prefix) = name.split_once(MARKER)?;
        let owner = if owner.is_empty() { None } else { Some(owner.strip_suffix('.')?.to_owned()) };
        Some(Self { owner, prefix: prefix.replace('+', "/") })
    }

    pub fn secret(&self) -> String {
        let owner = self.owner.as_ref().map(|owner| format!("{owner}.")).unwrap_or_default();
        format!("{owner}{MARKER}{}", self.prefix.replace('/', "+"))
    }

    pub fn covers(&self, image: &Reference) -> bool {
        format!("{}/{}/", image.registry(), image.repository()).starts_with(&format!("{}/", self.prefix))
    }
}

/// The prefix in what a user has typed: a registry, its URL, a part of a repository, or an image.
pub fn prefix_of(text: &str) -> Option<String> {
    let (registry, text) = (registry_name(text)?, text.trim().to_ascii_lowercase());
    let path = text.split_once("://").map_or(&*text, |(_, rest)| rest).split_once('/').map_or("", |(_, path)| path);
    let segments = path.split([':', '@']).next()?.split('/').filter(|segment| !segment.is_empty());
    // Docker's own name for its registry ends in `/v1/`.
    let segments: Vec<&str> = segments.skip_while(|segment| ["v1", "v2"].contains(segment)).collect();
    let is_plain = |segment: &&str| segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    segments.iter().all(is_plain).then(|| [&[&*registry], &segments[..]].concat().join("/"))
}

/// The name in a login's `--for` that covers `user`: its own, or that of its app.
pub fn listed_as<'a>(names: &'a BTreeSet<ServiceName>, user: &ServiceName) -> Option<&'a ServiceName> {
    let is_app = |name: &&ServiceName| user.as_str().strip_prefix(name.as_str()).is_some_and(|it| it.starts_with('-'));
    names.get(user).or_else(|| names.iter().rfind(is_app))
}

/// The login for the pull of `user`, among secrets with their `--for`. One that names the user precedes one for all,
/// and then the longest prefix wins. A pull for no user, which only an administrator makes, can use any login.
pub fn select<'a>(
    secrets: impl Iterator<Item = (&'a SecretName, &'a BTreeSet<ServiceName>)>,
    image: &Reference,
    user: Option<&ServiceName>,
) -> Option<&'a SecretName> {
    let rank = |(name, users): (&'a SecretName, &BTreeSet<ServiceName>)| {
        let login = LoginName::of_secret(name.as_str()).filter(|login| login.covers(image))?;
        let closeness = match user {
            // Otherwise a token could supply the logins of other teams.
            _ if users.is_empty() => login.owner.is_none().then_some(1)?,
            Some(user) => 1 + listed_as(users, user)?.as_str().len(),
            None => 0,
        };
        Some(((closeness, login.prefix.len()), name))
    };
    secrets.filter_map(rank).max().map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_found_in_what_users_type() {
        for (text, prefix) in [
            ("GHCR.io", "ghcr.io"),
            ("https://index.docker.io/v1/", "docker.io"),
            ("r.test:5000/shop/", "r.test:5000/shop"),
            ("ghcr.io/acme/web:1.2", "ghcr.io/acme/web"),
        ] {
            assert_eq!(prefix_of(text).as_deref(), Some(prefix));
        }
        assert_eq!(prefix_of("ghcr.io/a+b"), None);
    }

    #[test]
    fn a_pull_uses_the_login_of_its_user_and_then_the_longest_prefix() {
        let name = |text: &str| ServiceName::new(text).unwrap();
        let all = [
            ("registry:r.test", None),
            ("registry:r.test+acme", None),
            ("bank.registry:r.test", Some("bank")),
            ("shop.registry:r.test+acme+web", None),
        ];
        let all = all.map(|(secret, user)| (SecretName::new(secret).unwrap(), user.map(name).into_iter().collect()));
        let selected = |image: &str, user: &str| {
            let secrets = all.iter().map(|(secret, users)| (secret, users));
            select(secrets, &image.parse().unwrap(), Some(&name(user))).map(SecretName::as_str)
        };
        assert_eq!(selected("r.test/acme/web:1", "shop-web"), Some("registry:r.test+acme"));
        assert_eq!(selected("r.test/acme2:1", "shop-web"), Some("registry:r.test"));
        assert_eq!(selected("r.test/acme/web:1", "bank-web"), Some("bank.registry:r.test"));
        assert_eq!(selected("r.test.example/acme:1", "bank"), None);
    }
}
