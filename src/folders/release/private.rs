//! Files of a release that only its own instances may read. Shell.
//!
//! All users of a host can traverse the releases, because instances run as any of them. A node that runs as root gives
//! the private files of a release to a group that only this release has, and adds its instances to that group.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The mode that marks a private file: others may execute it, but its owner may not. No real file has such a mode, it
/// survives the copy for a build, and earlier versions read it as an ordinary file.
pub(super) const MODE: u32 = 0o441;

/// The first of these groups, in the range that systemd's list of IDs leaves unused, below 2^31.
const GROUP_MIN: u32 = 0x7100_0000;

pub(super) fn is_private(mode: u32) -> bool {
    mode & 0o107 == 0o001
}

/// The group for the release in a directory, whose name is its hash.
pub(super) fn group_for(release: &Path) -> u32 {
    let name = release.file_name().unwrap_or_default().as_encoded_bytes();
    let [a, b, c, ..] = *blake3::hash(name).as_bytes();
    GROUP_MIN + u32::from_be_bytes([0, a, b, c])
}

/// The group that an instance of an unpacked release needs, if that has private files.
pub fn private_group(release: &Path) -> Option<u32> {
    Some(group_for(release)).filter(|group| release.metadata().is_ok_and(|found| found.gid() == *group))
}
