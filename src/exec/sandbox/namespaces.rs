//! An instance's private namespaces (namespaces(7)): which ones it is forked into, and how its user is mapped. Shell.
//!
//! The fork itself creates the namespaces, so no process is ever in only some of them. A non-root user creates them
//! inside a new user namespace, which maps only that user (user_namespaces(7)).

use std::fs::File;
use std::io::Write;

use nix::errno::Errno;
use nix::sched::CloneFlags;
use nix::unistd;

use narun_core::confinement::{Confinement, Network};
use narun_core::plan::LaunchPlan;
use narun_sys::cause::Cause;

use crate::launch::LaunchError;

/// The supported namespaces and their names.
const NAMES: [(CloneFlags, &str); 5] = [
    (CloneFlags::CLONE_NEWUSER, "user"),
    (CloneFlags::CLONE_NEWPID, "pid"),
    (CloneFlags::CLONE_NEWIPC, "ipc"),
    (CloneFlags::CLONE_NEWNS, "mount"),
    (CloneFlags::CLONE_NEWNET, "network"),
];

/// The requested namespaces, by name, each with the clone flags that it needs. PID and IPC namespaces also need a mount
/// namespace, because `/proc` and `/dev/mqueue` show the namespace in which they were mounted.
pub(crate) fn asked(confinement: &Confinement) -> Vec<(&'static str, CloneFlags)> {
    let namespaces = confinement.namespaces;
    let alone = matches!(confinement.network, Network::Loopback(_));
    let all = [
        (namespaces.pid, "pid", CloneFlags::CLONE_NEWPID | CloneFlags::CLONE_NEWNS),
        (namespaces.ipc, "ipc", CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWNS),
        (namespaces.mount, "mount", CloneFlags::CLONE_NEWNS),
        (alone, "network", CloneFlags::CLONE_NEWNET),
    ];
    all.into_iter().filter(|(is_asked, ..)| *is_asked).map(|(_, name, flags)| (name, flags)).collect()
}

/// Adds a user namespace if this user needs one to create the others.
pub(crate) fn with_user(flags: CloneFlags) -> CloneFlags {
    if flags.is_empty() || unistd::geteuid().is_root() { flags } else { flags | CloneFlags::CLONE_NEWUSER }
}

/// The names of these namespaces.
pub(crate) fn names(flags: CloneFlags) -> String {
    NAMES.into_iter().filter(|(flag, _)| flags.contains(*flag)).map(|(_, name)| name).collect::<Vec<_>>().join(", ")
}

/// Why a fork into namespaces failed.
pub(crate) fn refused(flags: CloneFlags, errno: Errno) -> LaunchError {
    if flags.is_empty() {
        return LaunchError::Fork(errno.into());
    }
    // From clone(2), ENOSPC means a namespace limit, not a full disk.
    let hint = if errno == Errno::ENOSPC { ": a limit in `/proc/sys/user` was reached" } else { "" };
    LaunchError::Namespaces { names: names(flags), cause: Cause::from(errno), hint }
}

/// A process's user and group, recorded before it enters a user namespace, where they are initially unmapped.
#[derive(Clone, Copy, Debug, minicbor::Encode, minicbor::Decode)]
pub(crate) struct User {
    #[n(0)]
    uid: u32,
    #[n(1)]
    gid: u32,
    /// The IDs that they have in the user namespace.
    #[n(2)]
    inside: (u32, u32),
}

impl User {
    pub(crate) fn current(plan: &LaunchPlan) -> Self {
        let (uid, gid) = (unistd::geteuid().as_raw(), unistd::getegid().as_raw());
        // In an image, the one user that can be mapped is the user that the program expects to be.
        let of_image = plan.new_root().and(plan.identity.as_ref()).map(|user| (user.uid, user.gid));
        Self { uid, gid, inside: of_image.unwrap_or((uid, gid)) }
    }

    /// Maps only this user and group in the process's new user namespace.
    pub(crate) fn map(self) -> Result<(), LaunchError> {
        let write = |path: &'static str, text: String| {
            let result = File::options().write(true).open(path).and_then(|mut file| file.write_all(text.as_bytes()));
            result.map_err(|e| LaunchError::MapUser { path, cause: e.into() })
        };
        // The `/proc` files of a non-dumpable process belong to root (proc(5)), and the keeper's child starts
        // non-dumpable.
        let was_dumpable = nix::sys::prctl::get_dumpable().unwrap_or(true);
        let dumpable = |path: &'static str, is: bool| {
            nix::sys::prctl::set_dumpable(is).map_err(|e| LaunchError::MapUser { path, cause: e.into() })
        };
        dumpable("/proc/self/uid_map", true)?;
        let Self { uid, gid, inside: (inner_uid, inner_gid) } = self;
        write("/proc/self/setgroups", "deny".to_owned())?;
        write("/proc/self/uid_map", format!("{inner_uid} {uid} 1"))?;
        write("/proc/self/gid_map", format!("{inner_gid} {gid} 1"))?;
        dumpable("/proc/self/gid_map", was_dumpable)
    }
}

#[cfg(test)]
mod tests {
    use narun_core::confinement::Namespaces;

    use super::*;

    #[test]
    fn what_is_asked_for_becomes_namespaces() {
        assert_eq!(asked(&Confinement::default()), []);
        let all = Confinement {
            namespaces: Namespaces { pid: true, ipc: true, mount: true },
            network: Network::Loopback(Vec::new()),
            ..Confinement::default()
        };
        let flags = asked(&all).into_iter().fold(CloneFlags::empty(), |flags, (_, more)| flags | more);
        assert_eq!(names(flags), "pid, ipc, mount, network");
        let joins = Confinement { network: Network::Join("/run/netns/a".to_owned()), ..Confinement::default() };
        assert_eq!(asked(&joins), []);
    }

    #[test]
    fn a_limit_is_not_taken_for_a_full_disk() {
        let error = refused(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWPID, Errno::ENOSPC).to_string();
        let words = "cannot create namespaces (user, pid): no space left on device";
        assert_eq!(error, format!("{words}: a limit in `/proc/sys/user` was reached"));
    }
}
