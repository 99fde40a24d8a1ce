//! A program's capabilities. Shell around a pure rule, [`to_keep`].
//!
//! All capability sets of the process (capabilities(7)) are reduced to the retained capabilities. This includes the
//! bounding set, so that no later exec gains more. For a non-root user the retained capabilities are made ambient, so
//! that they survive the exec of a file without file capabilities.

use nix::errno::Errno;
use nix::unistd;

use narun_core::confinement::Capabilities;
use narun_sys::cause::Cause;

/// The capabilities that programs started as root commonly need: to change ownership, read other users' files, switch
/// to their own user, signal their children, and bind low ports. It excludes everything that reaches beyond the
/// instance: mounts, modules, clocks, devices, raw packets and other processes' memory.
pub(crate) const DEFAULT_OF_ROOT: [&str; 9] =
    ["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID", "SETPCAP", "NET_BIND_SERVICE"];

/// The highest possible capability number; the sets have 64 bits.
const NUMBER_MAX: u64 = 63;

/// `_LINUX_CAPABILITY_VERSION_3`, the 64-bit format of capget(2) and capset(2).
const VERSION: u32 = 0x2008_0522;

/// Why the requested capabilities cannot be set.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CapabilityError {
    #[error("cannot keep {}: narun itself does not have {}", .0.join(", "), if .0.len() == 1 { "it" } else { "them" })]
    Lacking(Vec<&'static str>),
    #[error("cannot read the capabilities of this process: {0}")]
    Read(Cause),
    #[error("cannot drop the capability {number} from the bounding set: {cause}")]
    Bound { number: u64, cause: Cause },
    #[error("cannot drop capabilities: {0}")]
    Reduce(Cause),
    #[error("cannot pass the capability {name} to the program: {cause}")]
    Ambient { name: &'static str, cause: Cause },
}

/// Returns the subset of the keeper's capabilities (`own`) to keep, and the names of requested ones that it lacks.
/// Pure.
pub(crate) fn to_keep(
    asked: Option<Capabilities>,
    is_root: bool,
    own: Capabilities,
) -> (Capabilities, Vec<&'static str>) {
    let common = |set: Capabilities| Capabilities(set.0 & own.0);
    match asked {
        None if is_root => {
            let named = DEFAULT_OF_ROOT.iter().filter_map(|name| Capabilities::named(name));
            (common(named.fold(Capabilities::default(), Capabilities::and)), Vec::new())
        }
        None => (Capabilities::default(), Vec::new()),
        // `ALL` means whatever the keeper has.
        Some(Capabilities::ALL) => (own, Vec::new()),
        Some(asked) => (common(asked), Capabilities(asked.0 & !own.0).names().collect()),
    }
}

/// The permitted capabilities of the calling process.
pub(crate) fn own() -> Result<Capabilities, CapabilityError> {
    Sets::read().map(|sets| Capabilities(sets.permitted))
}

/// Limits this process to `kept`, and all programs that it executes to `limit`, which includes `kept`.
pub(crate) fn keep_only(kept: Capabilities, limit: Capabilities) -> Result<(), CapabilityError> {
    let sets = Sets::read()?;
    let permitted = Capabilities(sets.permitted);
    if permitted.has(Capabilities::named("SETPCAP").unwrap_or_default()) {
        // After a change of user, all capabilities are permitted but none are effective.
        Sets { effective: sets.permitted, ..sets }.write()?;
        bound(limit)?;
    }
    // Without SETPCAP the bounding set stays unchanged, but `no_new_privs` prevents gaining anything from it.
    let rest = kept.0 & sets.permitted;
    let is_root = unistd::geteuid().is_root();
    let inheritable = if is_root { sets.inheritable & rest } else { rest };
    clear_ambient();
    Sets { effective: rest, permitted: rest, inheritable }.write()?;
    if !is_root {
        for name in Capabilities(rest).names() {
            raise_ambient(name)?;
        }
    }
    Ok(())
}

fn bound(kept: Capabilities) -> Result<(), CapabilityError> {
    for number in (0..=NUMBER_MAX).filter(|number| kept.0 & (1 << number) == 0) {
        // SAFETY: only drops a capability of this process.
        let dropped = unsafe { libc::prctl(libc::PR_CAPBSET_DROP, number, 0, 0, 0) };
        match Errno::result(dropped) {
            Ok(_) => {}
            // The kernel knows no higher capability.
            Err(Errno::EINVAL) => break,
            Err(e) => return Err(CapabilityError::Bound { number, cause: e.into() }),
        }
    }
    Ok(())
}

fn clear_ambient() {
    // SAFETY: only drops capabilities of this process. Fails on kernels before 4.3, which have no ambient set.
    unsafe { libc::prctl(libc::PR_CAP_AMBIENT, libc::PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0) };
}

fn raise_ambient(name: &'static str) -> Result<(), CapabilityError> {
    let number = Capabilities::NAMES.iter().position(|known| *known == name).unwrap_or_default();
    // SAFETY: affects only this process, for which the capability is permitted and inheritable.
    let raised = unsafe { libc::prctl(libc::PR_CAP_AMBIENT, libc::PR_CAP_AMBIENT_RAISE, number, 0, 0) };
    Errno::result(raised).map(drop).map_err(|e| CapabilityError::Ambient { name, cause: e.into() })
}

/// The capability sets of this thread, the only one in its process.
#[derive(Clone, Copy)]
struct Sets {
    effective: u64,
    permitted: u64,
    inheritable: u64,
}

/// `struct __user_cap_header_struct`.
#[repr(C)]
struct Header {
    version: u32,
    pid: i32,
}

/// `struct __user_cap_data_struct`. The calls take two: the low 32 bits, then the high 32 bits.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Half {
    effective: u32,
    permitted: u32,
    inheritable: u32,
}

impl Sets {
    fn read() -> Result<Self, CapabilityError> {
        let header = Header { version: VERSION, pid: 0 };
        let mut halves = [Half::default(); 2];
        // SAFETY: both structures have the kernel's layout and outlive the call.
        let result = unsafe { libc::syscall(libc::SYS_capget, &raw const header, halves.as_mut_ptr()) };
        Errno::result(result).map_err(|e| CapabilityError::Read(e.into()))?;
        let whole = |of: fn(&Half) -> u32| u64::from(of(&halves[0])) | u64::from(of(&halves[1])) << 32;
        Ok(Self {
            effective: whole(|half| half.effective),
            permitted: whole(|half| half.permitted),
            inheritable: whole(|half| half.inheritable),
        })
    }

    fn write(self) -> Result<(), CapabilityError> {
        let header = Header { version: VERSION, pid: 0 };
        let half = |shift: u32| {
            let part = |set: u64| (set >> shift & u64::from(u32::MAX)) as u32;
            Half {
                effective: part(self.effective),
                permitted: part(self.permitted),
                inheritable: part(self.inheritable),
            }
        };
        let halves = [half(0), half(32)];
        // SAFETY: both structures have the kernel's layout and outlive the call, which affects only this thread.
        let result = unsafe { libc::syscall(libc::SYS_capset, &raw const header, halves.as_ptr()) };
        Errno::result(result).map(drop).map_err(|e| CapabilityError::Reduce(e.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &[&str]) -> Capabilities {
        names.iter().map(|name| Capabilities::named(name).unwrap()).fold(Capabilities::default(), Capabilities::and)
    }

    #[test]
    fn where_nobody_asks_root_keeps_a_little_and_others_nothing() {
        let (kept, lacking) = to_keep(None, true, Capabilities::ALL);
        assert_eq!((kept, lacking), (set(&DEFAULT_OF_ROOT), vec![]));
        let (kept, lacking) = to_keep(None, true, set(&["CHOWN", "SYS_ADMIN"]));
        assert_eq!((kept, lacking), (set(&["CHOWN"]), vec![]), "what nobody asked for fails nothing");
        assert_eq!(to_keep(None, false, Capabilities::ALL).0, Capabilities::default());
    }

    #[test]
    fn what_is_asked_for_is_kept_and_what_is_not_there_is_named() {
        let two = set(&["NET_RAW", "SYS_RESOURCE"]);
        assert_eq!(to_keep(Some(two), false, Capabilities::ALL), (two, vec![]));
        assert_eq!(to_keep(Some(two), true, set(&["NET_RAW", "KILL"])), (set(&["NET_RAW"]), vec!["SYS_RESOURCE"]));
        assert_eq!(to_keep(Some(Capabilities::ALL), true, set(&["KILL"])), (set(&["KILL"]), vec![]));
        assert_eq!(to_keep(Some(Capabilities::default()), true, Capabilities::ALL).0, Capabilities::default());
        let error = CapabilityError::Lacking(vec!["NET_RAW", "SYS_TIME"]).to_string();
        assert_eq!(error, "cannot keep NET_RAW, SYS_TIME: narun itself does not have them");
    }

    #[test]
    fn the_sets_of_this_process_are_those_of_its_status() {
        let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("CapPrm:\t")).unwrap();
        assert_eq!(own().unwrap().0, u64::from_str_radix(line, 16).unwrap());
    }
}
