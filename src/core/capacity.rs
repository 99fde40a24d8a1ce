//! A host's resources and kernel features. Pure, plain data.
//!
//! Each node inspects its host once at startup and reports the result with its facts. Placement constraints are checked
//! against it.

/// The resources and kernel features of a node's host.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct Capacity {
    /// Number of online CPUs.
    #[n(0)]
    pub cores: u32,
    /// Memory in bytes, without swap.
    #[n(1)]
    pub memory_bytes: u64,
    /// The kernel release, as reported by uname(2).
    #[n(2)]
    pub kernel: String,
    /// The Landlock ABI version, or 0 if Landlock is unsupported or disabled.
    #[n(3)]
    pub landlock_abi: u32,
    #[n(4)]
    pub cgroup: CgroupLayout,
    /// The cgroup controllers for which the node can create cgroups.
    #[n(5)]
    pub cgroup_controllers: Vec<String>,
    /// Whether the node runs as root.
    #[n(6)]
    pub is_root: bool,
    /// Why the node cannot run container images, if it cannot.
    #[n(7)]
    pub no_images: Option<NoImages>,
}

/// Why a node cannot run container images.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum NoImages {
    #[n(0)]
    Overlay,
    #[n(1)]
    UserNamespaces,
    #[n(2)]
    MayNotMount,
}

impl NoImages {
    /// The reason as a clause.
    pub fn text(self) -> &'static str {
        match self {
            Self::Overlay => "the kernel has no overlayfs",
            Self::UserNamespaces => "narun does not run as root, and unprivileged user namespaces are restricted",
            Self::MayNotMount => "narun runs as root without the capability SYS_ADMIN",
        }
    }
}

/// Which cgroup hierarchies are mounted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(index_only)]
pub enum CgroupLayout {
    #[n(0)]
    None,
    /// Only cgroup v1 hierarchies.
    #[n(1)]
    V1,
    /// Only the unified hierarchy.
    #[n(2)]
    V2,
    /// Both: v1 enforces limits, and the unified hierarchy groups processes.
    #[n(3)]
    Hybrid,
}

impl CgroupLayout {
    /// The layouts that a specification can require.
    pub const ASKED_FOR: [Self; 3] = [Self::V1, Self::V2, Self::Hybrid];

    /// The name used in tables, JSON and specifications.
    pub fn word(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::V1 => "v1",
            Self::V2 => "v2",
            Self::Hybrid => "hybrid",
        }
    }
}
