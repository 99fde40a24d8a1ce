//! The users that specifications and tokens name. Pure.
//!
//! Only a host knows which names are root there. This module covers what holds on every host.

/// The ID that a user or group is written as. Hosts accept `00` and `+0` for 0. System calls read the largest number as
/// "unchanged".
pub fn id(written: &str) -> Option<u32> {
    written.parse().ok().filter(|id| *id != u32::MAX)
}

/// Whether a user or group is root on every host.
pub fn is_root(written: &str) -> bool {
    written == "root" || id(written) == Some(0)
}

/// The ID that a user or group is written as in an image. An image can define any other text as a name of root.
pub fn id_in_image(written: &str) -> Option<u32> {
    id(written).filter(|_| written.bytes().all(|byte| byte.is_ascii_digit()))
}
