//! Nothing that is referred to loses its last copy through a command that succeeded.
//!
//! Simulated hosts never lose a disk, and no operator forces anything. Whatever is missing at rest was lost by such a
//! command.

use narun_core::ids::{BlobHash, NodeName};

use crate::world::World;

/// A member has each binary and shared file on its disk, and a member can decrypt each secret.
pub(crate) fn are_with_members(world: &World) -> Result<(), String> {
    let members: Vec<usize> = (0..world.hosts.len()).filter(|host| world.is_member(*host)).collect();
    let is_held = |hash: &BlobHash| members.iter().any(|host| world.hosts[*host].shelf.holds(hash));
    for view in members.iter().filter(|host| world.runs(**host)).map(|host| world.view(*host)) {
        if let Some(file) = view.files.iter().find(|file| !is_held(&file.content.hash)) {
            return Err(format!("the last copy of the file `{}` is lost", file.name));
        }
        let revisions = view.services.iter().flat_map(|service| &service.history).filter(|it| !it.is_released);
        if let Some(image) = revisions.flat_map(|revision| &revision.images).find(|image| !is_held(&image.hash)) {
            return Err(format!("the last copy of the binary `{}` is lost", image.file_name));
        }
        let is_member = |name: &NodeName| members.iter().any(|host| world.hosts[*host].name == *name);
        if let Some(secret) = view.secrets.iter().find(|secret| !secret.readers.iter().any(is_member)) {
            return Err(format!("the last reader of the secret `{}` is lost", secret.name));
        }
    }
    Ok(())
}
