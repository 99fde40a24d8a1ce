//! Looks up users and groups in an image's passwd(5) and group(5) files. Pure.

use crate::plan::{Identity, LaunchPlan};
use crate::user::id_in_image as id;

/// The limit on a user's groups. Real users have a few, and the plan that lists them has a size limit.
const GROUPS_MAX: usize = 1_024;

/// The content of an image's `/etc/passwd` and `/etc/group`. A missing file is empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Accounts {
    pub users: String,
    pub groups: String,
}

/// A name that an image does not define.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AccountsError {
    #[error("the image has no user `{}`\nhint: use a name from its `/etc/passwd`, or a number", .0.escape_debug())]
    User(String),
    #[error("the image has no group `{}`\nhint: use a name from its `/etc/group`, or a number", .0.escape_debug())]
    Group(String),
}

/// A line of `/etc/passwd`.
#[derive(Clone, Copy)]
struct User<'a> {
    name: &'a str,
    uid: u32,
    gid: u32,
    home: &'a str,
}

fn lines(file: &str) -> impl Iterator<Item = Vec<&str>> {
    file.lines().map(str::trim).filter(|line| !line.starts_with('#')).map(|line| line.split(':').collect())
}

impl Accounts {
    /// The user with this name or ID. An ID needs no entry.
    fn user<'a>(&'a self, written: &'a str) -> Result<User<'a>, AccountsError> {
        let mut users = lines(&self.users).filter_map(|fields| {
            let home = fields.get(5).copied().filter(|home| !home.is_empty()).unwrap_or("/");
            Some(User { name: fields[0], uid: id(fields.get(2)?)?, gid: id(fields.get(3)?)?, home })
        });
        match id(written) {
            Some(uid) => {
                Ok(users.find(|user| user.uid == uid).unwrap_or(User { name: written, uid, gid: 0, home: "/" }))
            }
            None => users.find(|user| user.name == written).ok_or_else(|| AccountsError::User(written.to_owned())),
        }
    }

    fn group(&self, written: &str) -> Result<u32, AccountsError> {
        let named = || lines(&self.groups).filter(|fields| fields[0] == written).find_map(|fields| id(fields.get(2)?));
        id(written).or_else(named).ok_or_else(|| AccountsError::Group(written.to_owned()))
    }

    /// The groups that list a user as a member.
    fn memberships<'a>(&'a self, name: &'a str) -> impl Iterator<Item = u32> {
        let is_member = move |members: &&str| members.split(',').any(|member| member == name);
        let groups = lines(&self.groups).filter(move |fields| fields.get(3).is_some_and(is_member));
        groups.filter_map(|fields| id(fields[2])).take(GROUPS_MAX)
    }

    /// Tokens are limited to users as a specification writes them, so the image must have no say in the groups of a
    /// numeric ID that `is_fixed` there.
    fn identity(&self, written: &str, group: Option<&str>, is_fixed: bool) -> Result<Identity, AccountsError> {
        let User { name, uid, gid, .. } = self.user(written)?;
        let groups = match group {
            Some(group) => vec![self.group(group)?],
            None if is_fixed && id(written).is_some() => vec![uid],
            None => std::iter::once(gid).chain(self.memberships(name).filter(|other| *other != gid)).collect(),
        };
        Ok(Identity { name: name.to_owned(), uid, gid: groups[0], groups })
    }
}

impl LaunchPlan {
    /// Resolves the plan's users in its image, and sets `HOME` unless it is set.
    pub fn take_accounts(&mut self, accounts: &Accounts) -> Result<(), AccountsError> {
        for file in self.files.iter_mut().chain(self.volumes.iter_mut().filter_map(|it| it.upload.as_deref_mut())) {
            let owner = file.owner.as_ref().map(|owner| accounts.identity(owner, None, true)).transpose()?;
            file.owner_ids = owner.map(|owner| (owner.uid, owner.gid));
        }
        let Some(user) = &self.confinement.user else { return Ok(()) };
        let is_fixed = self.root.as_ref().is_some_and(|root| root.is_user_fixed && !root.has_image_groups);
        let mut identity = accounts.identity(user, self.confinement.group.as_deref(), is_fixed)?;
        for group in self.root.iter().flat_map(|root| &root.extra_groups) {
            let number = accounts.group(group)?;
            identity.groups.extend((!identity.groups.contains(&number)).then_some(number));
        }
        self.identity = Some(identity);
        let of_secrets = self.secrets.iter().flat_map(|secret| &secret.variables);
        if !self.env.iter().map(|(name, _)| name).chain(of_secrets).any(|name| name == "HOME") {
            self.env.push(("HOME".to_owned(), accounts.user(user)?.home.to_owned()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(user: &str, group: Option<&str>, is_fixed: bool) -> Result<(u32, Vec<u32>), AccountsError> {
        let accounts = Accounts {
            users:
                "# users\nroot:x:0:0::/root:/bin/sh\r\n\nbroken:x:y\nmax:x:4294967295:0\n7:x:0:0\napp:x:70:71::/app:"
                    .into(),
            groups: "root:x:0:\ndisk:x:6:other,app\nssl:x:101:apps\nshort\napp:x:71:app\n".into(),
        };
        accounts.identity(user, group, is_fixed).map(|found| (found.uid, found.groups))
    }

    #[test]
    fn users_resolve_as_in_docker() {
        assert_eq!(ids("app", None, false), Ok((70, vec![71, 6])));
        assert_eq!(ids("70", None, false), Ok((70, vec![71, 6])));
        assert_eq!(ids("app", Some("ssl"), false), Ok((70, vec![101])));
        assert_eq!(ids("1000", None, false), Ok((1_000, vec![0])));
        assert_eq!(ids("1000", Some("2000"), false), Ok((1_000, vec![2_000])));
        assert_eq!(ids("app", Some("none"), false), Err(AccountsError::Group("none".into())));
        for unknown in ["none", "broken", "max", "4294967295", "+0", ""] {
            assert_eq!(ids(unknown, None, false), Err(AccountsError::User(unknown.into())));
        }
    }

    #[test]
    fn an_image_cannot_change_a_numeric_user_of_the_specification() {
        assert_eq!(ids("70", None, true), Ok((70, vec![70])));
        assert_eq!(ids("7", None, true), Ok((7, vec![7])));
    }
}
