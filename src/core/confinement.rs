//! A program's limits and sandbox, in types shared by the specification, the launch plan and the sandbox code. Pure,
//! plain data.
//!
//! The specification defines the confinement, the launch plan carries it to the keeper unchanged, and `exec/sandbox`
//! and `exec/cgroup` apply it. The default requests nothing.

use std::net::Ipv4Addr;

use minicbor::{Decode, Encode};

/// Default limit on an instance's processes and threads: enough for any healthy program, but low enough that a fork
/// bomb leaves the host usable.
pub const PIDS_MAX: u32 = 4096;

/// The cgroup CPU bandwidth period in microseconds. This is the kernel's default
/// (Documentation/scheduler/sched-bwc.rst).
pub const CPU_PERIOD_US: u32 = 100_000;

/// All restrictions on a program.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Confinement {
    /// The user to run as, by name or ID. `None` means the node's user.
    #[n(0)]
    pub user: Option<String>,
    /// The capabilities to keep. `None` means a commonly needed set for programs that start as root, and no
    /// capabilities for other programs.
    #[n(1)]
    pub capabilities: Option<Capabilities>,
    #[n(2)]
    #[cbor(default)]
    pub limits: Limits,
    #[n(3)]
    #[cbor(default)]
    pub namespaces: Namespaces,
    #[n(4)]
    #[cbor(default)]
    pub network: Network,
    /// Landlock rules, if access is restricted.
    #[n(5)]
    pub landlock: Option<Landlock>,
    /// Whether to skip and report restrictions that cannot be applied, instead of failing the start.
    #[n(6)]
    #[cbor(default)]
    pub best_effort: bool,
    /// Whether the start fails if the kernel cannot enforce all Landlock rules.
    #[n(7)]
    #[cbor(default)]
    pub require_strict: bool,
    /// Access to narun and to other instances. `None` means the cluster's default in a specification, and no access in
    /// a launch plan.
    #[n(8)]
    pub reach: Option<Reach>,
    /// The primary group, by name or ID. `None` means that of `user`. It is set only together with `user`.
    #[n(9)]
    pub group: Option<String>,
    /// The program's umask(2). `None` means 0022.
    #[n(10)]
    pub umask: Option<u32>,
    /// Whether the start fails if the program would run as root. Only launch plans have this.
    #[n(11)]
    #[cbor(default)]
    pub refuses_root: bool,
    /// The users of a launch plan that tokens may use. The node fails the start if one of them is root, so the keeper
    /// does not get them.
    #[cbor(skip)]
    pub token_users: Vec<String>,
}

/// A program's access to narun and to other instances, within the permissions of its user.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(index_only)]
pub enum Reach {
    /// No access to their files or memory, and no signals.
    #[n(0)]
    Own,
    /// Signals and abstract sockets.
    #[n(1)]
    Signals,
    /// Everything that the program's user may access.
    #[n(2)]
    Host,
}

impl Reach {
    /// All variants, most restrictive first.
    pub const ALL: [Self; 3] = [Self::Own, Self::Signals, Self::Host];

    /// The name used in specifications.
    pub fn word(self) -> &'static str {
        match self {
            Self::Own => "own",
            Self::Signals => "signals",
            Self::Host => "host",
        }
    }
}

/// Resource limits for a program and all its descendants.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct Limits {
    /// Memory protected from reclaim under pressure, in bytes; 0 means none.
    #[n(0)]
    pub memory_low: u64,
    /// Memory limit in bytes; 0 means unlimited.
    #[n(1)]
    pub memory_max: u64,
    /// CPU limit in thousandths of a core; 0 means unlimited.
    #[n(2)]
    pub cpu_millicores: u32,
    /// Maximum number of processes and threads.
    #[n(3)]
    pub pids_max: u32,
    /// The parent of the instance's cgroup, relative to the hierarchy's root. `None` means the node's cgroup.
    #[n(4)]
    pub cgroup_parent: Option<String>,
    /// Maximum open files per process; 0 inherits narun's limit.
    #[n(5)]
    #[cbor(default)]
    pub open_files: u32,
    /// Size limit of the working directory in bytes; 0 means unlimited.
    #[n(6)]
    #[cbor(default)]
    pub disk_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            memory_low: 0,
            memory_max: 0,
            cpu_millicores: 0,
            pids_max: PIDS_MAX,
            cgroup_parent: None,
            open_files: 0,
            disk_max: 0,
        }
    }
}

/// An instance's private namespaces; see namespaces(7).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Namespaces {
    /// The instance sees only its own processes.
    #[n(0)]
    pub pid: bool,
    /// Private System V IPC and POSIX message queues.
    #[n(1)]
    pub ipc: bool,
    /// Private mounts, with an empty `/tmp`.
    #[n(2)]
    pub mount: bool,
}

/// Which network an instance sees.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
pub enum Network {
    #[default]
    #[n(0)]
    Host,
    /// The network namespace that is bound to this path.
    #[n(1)]
    Join(#[n(0)] String),
    /// A private loopback interface only. Connections to these ports are forwarded to the same ports on the host's
    /// loopback interface.
    #[n(2)]
    Loopback(#[n(0)] Vec<LocalPort>),
}

/// A port on the host's loopback interface.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
#[cbor(map)]
pub struct LocalPort {
    #[n(0)]
    pub port: u16,
    #[n(1)]
    pub protocol: Protocol,
}

/// A transport protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
#[cbor(index_only)]
pub enum Protocol {
    #[n(0)]
    Tcp,
    #[n(1)]
    Udp,
}

impl Protocol {
    /// The name used in specifications.
    pub fn word(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        }
    }
}

/// What a program may access under `mode: landlock`; see landlock(7). Its binary and working directory are always
/// accessible.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Landlock {
    /// Groups of files that programs commonly need.
    #[n(0)]
    pub groups: Vec<Group>,
    /// Additional files and directories.
    #[n(1)]
    pub paths: Vec<PathRule>,
    /// TCP ports that the program may listen on. `None` means unrestricted.
    #[n(2)]
    pub bind_ports: Option<Vec<u16>>,
    /// TCP ports that the program may connect to. `None` means unrestricted.
    #[n(3)]
    pub connect_ports: Option<Vec<u16>>,
    /// Forbids signals to processes outside the sandbox.
    #[n(4)]
    pub scope_signals: bool,
    /// Forbids connections to abstract sockets outside the sandbox.
    #[n(5)]
    pub scope_abstract_sockets: bool,
}

/// A group of files that programs commonly need.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
#[cbor(index_only)]
pub enum Group {
    /// Shared libraries and /dev/null.
    #[n(0)]
    Shared,
    /// Standard streams, random numbers, locales, time zones.
    #[n(1)]
    Stdio,
    /// Terminals.
    #[n(2)]
    Tty,
    #[n(3)]
    Tmp,
    /// CPU and memory statistics.
    #[n(4)]
    Vminfo,
    /// Files needed for name resolution.
    #[n(5)]
    Dns,
    /// Public CA certificates.
    #[n(6)]
    Certs,
}

impl Group {
    /// All groups, in the order of the specification field.
    pub const ALL: [Self; 7] = [Self::Shared, Self::Stdio, Self::Tty, Self::Tmp, Self::Vminfo, Self::Dns, Self::Certs];

    /// The name used in specifications.
    pub fn word(self) -> &'static str {
        match self {
            Self::Shared => "shared",
            Self::Stdio => "stdio",
            Self::Tty => "tty",
            Self::Tmp => "tmp",
            Self::Vminfo => "vminfo",
            Self::Dns => "dns",
            Self::Certs => "certs",
        }
    }
}

/// The access allowed to a file, or to a directory and its contents.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[cbor(map)]
pub struct PathRule {
    /// A relative path is resolved against the working directory.
    #[n(0)]
    pub path: String,
    #[n(1)]
    pub modes: Modes,
}

/// Access rights to a file or directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Modes {
    /// `r`: read files and list directories.
    #[n(0)]
    pub read: bool,
    /// `w`: write and truncate files.
    #[n(1)]
    pub write: bool,
    /// `x`: execute files.
    #[n(2)]
    pub execute: bool,
    /// `c`: create, rename and remove files and directories.
    #[n(3)]
    pub create: bool,
}

impl Modes {
    /// Parses the mode letters of a specification, ignoring unknown letters.
    pub fn of_letters(letters: &str) -> Self {
        let has = |letter| letters.contains(letter);
        Self { read: has('r'), write: has('w'), execute: has('x'), create: has('c') }
    }

    /// The letters, in their usual order.
    pub fn letters(self) -> String {
        let all = [(self.read, 'r'), (self.write, 'w'), (self.execute, 'x'), (self.create, 'c')];
        all.into_iter().filter(|(set, _)| *set).map(|(_, letter)| letter).collect()
    }
}

/// A set of capabilities(7), as a bit mask indexed by capability number.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(transparent)]
pub struct Capabilities(#[n(0)] pub u64);

impl Capabilities {
    /// Capability names without `CAP_`, indexed by number.
    pub const NAMES: [&'static str; 41] = [
        "CHOWN",
        "DAC_OVERRIDE",
        "DAC_READ_SEARCH",
        "FOWNER",
        "FSETID",
        "KILL",
        "SETGID",
        "SETUID",
        "SETPCAP",
        "LINUX_IMMUTABLE",
        "NET_BIND_SERVICE",
        "NET_BROADCAST",
        "NET_ADMIN",
        "NET_RAW",
        "IPC_LOCK",
        "IPC_OWNER",
        "SYS_MODULE",
        "SYS_RAWIO",
        "SYS_CHROOT",
        "SYS_PTRACE",
        "SYS_PACCT",
        "SYS_ADMIN",
        "SYS_BOOT",
        "SYS_NICE",
        "SYS_RESOURCE",
        "SYS_TIME",
        "SYS_TTY_CONFIG",
        "MKNOD",
        "LEASE",
        "AUDIT_WRITE",
        "AUDIT_CONTROL",
        "SETFCAP",
        "MAC_OVERRIDE",
        "MAC_ADMIN",
        "SYSLOG",
        "WAKE_ALARM",
        "BLOCK_SUSPEND",
        "AUDIT_READ",
        "PERFMON",
        "BPF",
        "CHECKPOINT_RESTORE",
    ];

    pub const ALL: Self = Self((1 << Self::NAMES.len()) - 1);

    /// Returns the set that contains only the named capability. The `CAP_` prefix is optional.
    pub fn named(name: &str) -> Option<Self> {
        let name = name.strip_prefix("CAP_").unwrap_or(name);
        Self::NAMES.iter().position(|known| *known == name).map(|number| Self(1 << number))
    }

    /// Whether `other` is a subset of this set.
    pub fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the union of both sets.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMES.iter().enumerate().filter(move |(number, _)| self.0 & (1 << number) != 0).map(|(_, name)| *name)
    }
}

/// The confinement that is in effect for a running program, as reported by the child process before exec.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
#[cbor(map)]
pub struct Enforced {
    /// The enforced Landlock ABI version, or `None` without Landlock.
    #[n(0)]
    pub landlock_abi: Option<u32>,
    /// Requested restrictions that are not enforced, one line each.
    #[n(1)]
    #[cbor(default)]
    pub missing: Vec<String>,
    /// The program's address, if it has its own network. Only its node can reach the address.
    #[n(2)]
    pub address: Option<Ipv4Addr>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_are_named_with_or_without_their_prefix() {
        assert_eq!(Capabilities::named("CAP_NET_BIND_SERVICE"), Some(Capabilities(1 << 10)));
        assert_eq!(Capabilities::named("CHECKPOINT_RESTORE"), Some(Capabilities(1 << 40)));
        assert_eq!(Capabilities::named("net_raw"), None);
        let two = Capabilities::named("KILL").unwrap().and(Capabilities::named("CHOWN").unwrap());
        assert_eq!(two.names().collect::<Vec<_>>(), ["CHOWN", "KILL"]);
        assert!(Capabilities::ALL.has(two) && !two.has(Capabilities::ALL));
        assert_eq!(Capabilities::ALL.names().count(), Capabilities::NAMES.len());
    }

    #[test]
    fn a_confinement_that_says_little_is_the_default() {
        let empty: Confinement = minicbor::decode(&[0xa0]).unwrap();
        assert_eq!(empty, Confinement::default());
        let bytes = minicbor::to_vec(Confinement::default()).unwrap();
        assert_eq!(minicbor::decode::<Confinement>(&bytes).unwrap(), Confinement::default());
    }

    #[test]
    fn modes_are_their_letters() {
        for letters in ["r", "rw", "rx", "rwxc", "c"] {
            assert_eq!(Modes::of_letters(letters).letters(), letters);
        }
        assert_eq!(Modes::of_letters("cr").letters(), "rc");
    }
}
