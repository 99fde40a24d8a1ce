//! The root file system of a program that runs in a container image. Pure.

mod accounts;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::confinement::Capabilities;
use crate::kernel_settings::Limit;
use crate::network::resolver::Dns;
use crate::plan::LaunchPlan;
use crate::release::GivenRelease;

pub use accounts::{Accounts, AccountsError};

/// The directory in an image's root that holds narun's own files.
pub const OWN_DIR: &str = "/.narun";

/// The working directory of an instance, as a program in an image sees it.
pub const WORK_DIR: &str = "/.narun/work";

/// The directory with the socket for steps, if the instance is a step that has a token.
pub const STEPS_DIR: &str = "/.narun/steps";

/// The default capabilities of root in an image. They are Docker's, without two that need further restrictions to be
/// safe: `MKNOD` gives access to the host's disks, and [`RAW_SOCKETS`] lets an instance forge packets.
pub const CAPABILITIES: [&str; 12] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// A further default capability in an own network, whose packets the host checks.
pub const RAW_SOCKETS: &str = "NET_RAW";

/// [`CAPABILITIES`] as a set.
pub fn default_capabilities() -> Capabilities {
    CAPABILITIES.into_iter().filter_map(Capabilities::named).fold(Capabilities::default(), Capabilities::and)
}

/// A container image for a program. The plan's absolute paths and user names refer to the image.
#[derive(Clone, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct GivenRoot {
    /// The unpacked image, `bin/<hash>` in the data directory.
    #[n(0)]
    #[cbor(with = "crate::plan::path")]
    pub layers: PathBuf,
    #[n(1)]
    pub hostname: String,
    /// Whether the specification chose the user. Nothing in the image can then give the program other privileges.
    #[n(2)]
    pub is_user_fixed: bool,
    /// Whether the program runs under narun's init. Otherwise it has PID 1.
    #[n(3)]
    pub has_init: bool,
    #[n(4)]
    pub is_read_only: bool,
    /// The size of `/dev/shm` in bytes.
    #[n(5)]
    pub shm_len: u64,
    #[n(6)]
    pub mounts: Vec<RootMount>,
    /// Whether the program cannot gain privileges although its user is the image's.
    #[n(7)]
    #[cbor(default)]
    pub forbids_new_privileges: bool,
    /// Whether a numeric user of the specification has the groups of the image's account.
    #[cbor(n(8), default)]
    pub has_image_groups: bool,
    /// Further groups of the program, by name or number.
    #[cbor(n(9), default)]
    pub extra_groups: Vec<String>,
    /// Whether the default capabilities include [`RAW_SOCKETS`].
    #[cbor(n(10), default)]
    pub has_raw_sockets: bool,
    /// The directories of the writable layer that exist and are writable, even in a read-only root.
    #[cbor(n(11), default)]
    pub temporary: Vec<String>,
    #[cbor(n(12), default)]
    pub limits: BTreeMap<String, Limit>,
    /// Kernel parameters of the instance's namespaces.
    #[cbor(n(13), default)]
    pub parameters: BTreeMap<String, String>,
    /// The DNS settings if the instance has no network of its own.
    #[cbor(n(14), default)]
    pub dns: Dns,
    /// Whether standard input is a pipe that stays open and empty.
    #[cbor(n(15), default)]
    pub has_open_input: bool,
    /// Whether the program has no seccomp filter.
    #[cbor(n(16), default)]
    pub is_unfiltered: bool,
}

impl GivenRoot {
    /// The capabilities of the program if its specification names none.
    pub fn default_capabilities(&self) -> Capabilities {
        let raw = Capabilities::named(RAW_SOCKETS).filter(|_| self.has_raw_sockets);
        raw.into_iter().fold(default_capabilities(), Capabilities::and)
    }
}

/// A mount in an image, other than a shared file, secret or volume.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub struct RootMount {
    /// An absolute path in the image.
    #[n(0)]
    pub path: String,
    #[n(1)]
    pub source: MountSource,
}

/// What a [`RootMount`] shows.
#[derive(Clone, PartialEq, Eq, Debug, minicbor::Encode, minicbor::Decode)]
pub enum MountSource {
    /// A file or directory of the host.
    #[n(0)]
    Host {
        #[n(0)]
        path: String,
        #[n(1)]
        is_read_only: bool,
    },
    /// An empty directory in memory.
    #[n(1)]
    Memory {
        /// The size limit in bytes.
        #[n(0)]
        len_max: Option<u64>,
        #[n(1)]
        mode: Option<u32>,
        /// Whether its files cannot be executed.
        #[cbor(n(2), default)]
        is_inert: bool,
    },
    /// A device of the host.
    #[n(2)]
    Device(#[n(0)] String),
    /// A volume of the host that belongs to no service.
    #[n(3)]
    External {
        #[n(0)]
        #[cbor(with = "crate::plan::path")]
        folder: PathBuf,
        #[n(1)]
        is_read_only: bool,
    },
}

impl GivenRelease {
    /// Where a program in an image sees the unpacked release. The name identifies the release, as it does on the host.
    pub fn folder_in_root(&self) -> PathBuf {
        Path::new(OWN_DIR).join(self.folder.file_name().unwrap_or_default())
    }
}

impl LaunchPlan {
    /// The root that this start creates. A refresh or a command alongside an instance uses the instance's root.
    pub fn new_root(&self) -> Option<&GivenRoot> {
        self.root.as_deref().filter(|_| self.alongside().is_none())
    }

    /// This plan with the paths that its program sees in its image.
    pub fn inside_root(&self) -> Self {
        let mut plan = self.clone();
        for text in plan.env.iter_mut().map(|(_, value)| value).chain(&mut plan.starts) {
            if let Ok(rest) = Path::new(text).strip_prefix(&self.work_dir) {
                *text = Path::new(WORK_DIR).iter().chain(rest).collect::<PathBuf>().to_string_lossy().into_owned();
            }
        }
        plan.work_dir = WORK_DIR.into();
        if let Some(release) = &mut plan.release {
            release.folder = release.folder_in_root();
        }
        plan
    }

    /// Whether set-user-ID programs and file capabilities take effect, up to the capabilities of the image's root.
    pub fn may_gain_privileges(&self) -> bool {
        // A start check traces the program, which the early seccomp filter of such a start would forbid.
        let is_start_check = self.check.is_some() && self.probe().is_none();
        self.root.as_ref().is_some_and(|root| !root.is_user_fixed && !root.forbids_new_privileges)
            && self.confinement.landlock.is_none()
            && !self.confinement.refuses_root
            && !is_start_check
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::plan;

    #[test]
    fn the_user_of_an_image_cannot_become_root_where_root_is_refused() {
        let mut plan = LaunchPlan { root: Some(Box::default()), ..plan(Path::new("sudo")) };
        assert!(plan.may_gain_privileges());
        plan.confinement.refuses_root = true;
        assert!(!plan.may_gain_privileges());
    }

    #[test]
    fn every_default_capability_exists() {
        assert_eq!(default_capabilities().names().count(), CAPABILITIES.len());
    }

    #[test]
    fn only_paths_in_the_working_directory_change_inside_a_root() {
        let values = ["/data/instances/web-0", "/data/instances/web-0/.cache/npm", "/data/instances/web-01", "x"];
        let env = values.map(|value| ("A".to_owned(), value.to_owned())).into();
        let inside = LaunchPlan { env, ..plan(Path::new("sh")) }.inside_root();
        let values: Vec<&str> = inside.env.iter().map(|(_, value)| value.as_str()).collect();
        assert_eq!(values, ["/.narun/work", "/.narun/work/.cache/npm", "/data/instances/web-01", "x"]);
    }
}
