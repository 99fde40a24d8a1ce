//! Looks up and switches to the user that a program runs as. Shell.
//!
//! The node looks up the user, because a directory service may be slow and the keeper must not block. The keeper's
//! child then switches to that user. It sets the groups first and the user last, because only root may change groups
//! (setgroups(2), setresgid(2), setresuid(2)). The IDs are read back afterwards, so that a silently ignored call cannot
//! leave a program running as root.

use std::ffi::CString;

use nix::errno::Errno;
use nix::unistd::{self, Gid, Group, Uid, User};

use narun_core::confinement::Confinement;
use narun_core::plan::Identity;
use narun_core::shell_error::ShellError;
use narun_sys::cause::Cause;

/// Why a user look-up failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LookUpError {
    #[error(
        "cannot run as `{0}`: this host has no such user\nhint: `user` must be a name or ID that `getent passwd` finds on this host"
    )]
    NoSuchUser(String),
    #[error(
        "cannot run in the group `{0}`: this host has no such group\nhint: `group` must be a name or ID that `getent group` finds on this host"
    )]
    NoSuchGroup(String),
    #[error("cannot look up the group `{group}`: {cause}")]
    Group { group: String, cause: Cause },
    #[error("cannot look up the user `{user}`: {cause}")]
    User { user: String, cause: Cause },
    #[error("cannot look up the groups of the user `{user}`: {cause}")]
    Groups { user: String, cause: Cause },
}

/// Looks up a user of this host by name or ID. `group` replaces the user's primary group. May block on a directory
/// service.
pub(crate) fn look_up(user: &str, group: Option<&str>) -> Result<Identity, LookUpError> {
    let found = match user.parse() {
        Ok(number) => User::from_uid(Uid::from_raw(number)),
        Err(_) => User::from_name(user),
    };
    let found = found.map_err(|e| LookUpError::User { user: user.to_owned(), cause: e.into() })?;
    let found = found.ok_or_else(|| LookUpError::NoSuchUser(user.to_owned()))?;
    let gid = group.map_or(Ok(found.gid), look_up_group)?;
    let groups = CString::new(found.name.as_bytes()).map_err(|_| Errno::EINVAL);
    let groups = groups.and_then(|name| unistd::getgrouplist(&name, gid));
    let groups = groups.map_err(|e| LookUpError::Groups { user: user.to_owned(), cause: e.into() })?;
    let groups = groups.into_iter().map(Gid::as_raw).collect();
    Ok(Identity { name: found.name, uid: found.uid.as_raw(), gid: gid.as_raw(), groups })
}

/// Fails with the error of a start, without its hint, if this host lacks the user. May block.
pub fn check_user(user: &str) -> Result<(), ShellError> {
    look_up(user, None).map(drop).map_err(|error| ShellError::Permanent(error.to_string().lines().take(1).collect()))
}

/// Whether a user of this host has narun's user ID, or root's user ID or group ID. May block.
pub fn is_privileged_user(user: &str) -> bool {
    look_up(user, None).is_ok_and(|it| it.uid == 0 || it.gid == 0 || it.uid == unistd::geteuid().as_raw())
}

fn look_up_group(group: &str) -> Result<Gid, LookUpError> {
    let found = match group.parse() {
        Ok(number) => Group::from_gid(Gid::from_raw(number)),
        Err(_) => Group::from_name(group),
    };
    let found = found.map_err(|e| LookUpError::Group { group: group.to_owned(), cause: e.into() })?;
    found.map(|found| found.gid).ok_or_else(|| LookUpError::NoSuchGroup(group.to_owned()))
}

/// Why a program cannot run as its user.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IdentityError {
    #[error("cannot run as `{0}`: the node did not look up this user")]
    NotLookedUp(String),
    #[error("cannot run as `{user}`: narun runs as user {own} here, and only root can switch to another user")]
    NotRoot { user: String, own: Uid },
    #[error("cannot run in the group `{group}`: narun runs in group {own} here, and only root can switch to another")]
    GroupNeedsRoot { group: String, own: Gid },
    #[error(
        "cannot run as root: the cluster's setting `programs.allow-root` forbids it\nhint: set `user` to another user"
    )]
    RootRefused,
    #[error("cannot keep capabilities across the change of user: {0}")]
    KeepCapabilities(Cause),
    #[error("cannot switch to the {what} of `{user}`: {cause}")]
    Take { what: &'static str, user: String, cause: Cause },
    #[error("the kernel did not switch to the {what} of `{user}`")]
    NotTaken { what: &'static str, user: String },
}

/// The user that the confinement requests, provided this process can switch to it. `None` means the keeper's user.
pub(crate) fn asked<'a>(
    confinement: &Confinement,
    identity: Option<&'a Identity>,
) -> Result<Option<&'a Identity>, IdentityError> {
    let stays_root = confinement.user.is_none() || identity.is_some_and(|identity| identity.uid == 0);
    if confinement.refuses_root && stays_root && unistd::geteuid().is_root() {
        return Err(IdentityError::RootRefused);
    }
    match (&confinement.user, identity) {
        (None, _) => Ok(None),
        (Some(_), Some(identity)) => {
            let own = unistd::geteuid();
            let own_group = unistd::getegid();
            match &confinement.group {
                _ if own.is_root() => Ok(Some(identity)),
                _ if own.as_raw() != identity.uid => Err(IdentityError::NotRoot { user: identity.name.clone(), own }),
                Some(group) if own_group.as_raw() != identity.gid => {
                    Err(IdentityError::GroupNeedsRoot { group: group.clone(), own: own_group })
                }
                _ => Ok(Some(identity)),
            }
        }
        (Some(user), None) => Err(IdentityError::NotLookedUp(user.clone())),
    }
}

/// Switches this process to the user. Capabilities stay permitted, so the caller must reduce them in the next step.
pub(crate) fn take_on(identity: &Identity) -> Result<(), IdentityError> {
    let user = || identity.name.clone();
    let (uid, gid) = (Uid::from_raw(identity.uid), Gid::from_raw(identity.gid));
    if !unistd::geteuid().is_root() {
        // A non-root process can only have been asked for its own user, whose groups it already has.
        return Ok(());
    }
    // SAFETY: sets a flag of this process only, which exec clears (PR_SET_KEEPCAPS in prctl(2)).
    let kept = unsafe { libc::prctl(libc::PR_SET_KEEPCAPS, 1, 0, 0, 0) };
    Errno::result(kept).map_err(|e| IdentityError::KeepCapabilities(e.into()))?;
    let take =
        |what, result: nix::Result<()>| result.map_err(|e| IdentityError::Take { what, user: user(), cause: e.into() });
    let groups: Vec<Gid> = identity.groups.iter().copied().map(Gid::from_raw).collect();
    take("groups", unistd::setgroups(&groups))?;
    take("group", unistd::setresgid(gid, gid, gid))?;
    take("user", unistd::setresuid(uid, uid, uid))?;

    let taken = |what, is: bool| if is { Ok(()) } else { Err(IdentityError::NotTaken { what, user: user() }) };
    let set = |mut groups: Vec<Gid>| {
        groups.sort_by_key(|group| group.as_raw());
        groups.dedup();
        groups
    };
    taken("groups", unistd::getgroups().is_ok_and(|now| set(now) == set(groups)))?;
    let is_group = |ids: unistd::ResGid| [ids.real, ids.effective, ids.saved].iter().all(|id| *id == gid);
    taken("group", unistd::getresgid().is_ok_and(is_group))?;
    let is_user = |ids: unistd::ResUid| [ids.real, ids.effective, ids.saved].iter().all(|id| *id == uid);
    taken("user", unistd::getresuid().is_ok_and(is_user))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_known_by_name_and_by_number() {
        let root = look_up("root", None).unwrap();
        assert_eq!((root.uid, root.gid, root.name.as_str()), (0, 0, "root"));
        assert!(root.groups.contains(&0));
        assert_eq!(look_up("0", None).unwrap(), root);
        let error = look_up("no-such-user", None).unwrap_err().to_string();
        assert!(error.starts_with("cannot run as `no-such-user`: this host has no such user\n"), "{error}");
        assert!(look_up("4000000000", None).is_err());
        assert!(look_up("", None).is_err());
    }

    #[test]
    fn a_group_replaces_the_primary_group() {
        let found = look_up("nobody", Some("root")).unwrap();
        assert!(found.uid != 0 && found.gid == 0 && found.groups.contains(&0), "{found:?}");
        assert_eq!(look_up("nobody", Some("0")).unwrap(), found);
        let error = look_up("root", Some("no-such-group")).unwrap_err().to_string();
        assert!(error.starts_with("cannot run in the group `no-such-group`: this host has no such group"), "{error}");
    }

    #[test]
    fn a_user_that_nobody_looked_up_is_refused() {
        let confinement = Confinement { user: Some("www".to_owned()), ..Confinement::default() };
        let error = asked(&confinement, None).unwrap_err().to_string();
        assert_eq!(error, "cannot run as `www`: the node did not look up this user");
        assert_eq!(asked(&Confinement::default(), None).unwrap(), None);
    }
}
