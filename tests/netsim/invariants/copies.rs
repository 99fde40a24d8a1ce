//! After healing, every binary of a retained revision has enough complete replicas.

use crate::world::World;

/// The replica count of each binary: enough to survive the loss of any two nodes.
const COPIES: usize = 3;

/// Every binary of a retained revision is on `COPIES` running hosts, less the number of dead hosts, because a dead
/// host's replica is not recreated elsewhere. A binary that only dead hosts hold is exempt.
pub(crate) fn of_every_binary(world: &World) -> Result<(), String> {
    let up = world.up();
    let Some(view) = up.first().map(|host| world.view(*host)) else { return Ok(()) };
    let members = (0..world.hosts.len()).filter(|host| world.is_member(*host)).count();
    let wanted = COPIES.min(members).saturating_sub(members.saturating_sub(up.len())).max(1);
    let revisions = view.services.iter().flat_map(|service| &service.history).filter(|revision| !revision.is_released);
    for image in revisions.flat_map(|revision| &revision.images) {
        let holders: Vec<usize> =
            (0..world.hosts.len()).filter(|host| world.hosts[*host].shelf.holds(&image.hash)).collect();
        let live = holders.iter().filter(|host| up.contains(host)).count();
        let asleep = live == 0 && !holders.is_empty();
        if live < wanted && !asleep {
            return Err(format!("`{}` of `{}` is on {live} hosts", image.hash.short(), image.file_name));
        }
    }
    Ok(())
}
