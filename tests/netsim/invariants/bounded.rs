//! Queues and traffic stay within limits. The disk and the network check their own queues and sizes.

use crate::world::World;

/// The default limit on runs held by a keeper. Worlds have few instances, and exits are acknowledged quickly.
pub(crate) const HELD_MAX: usize = 200;

/// The limit on a node's messages per second, averaged over a minute. Probing and anti-entropy each cost a few, and a
/// change is sent to each peer once or twice.
const SENT_PER_SECOND_MAX: u64 = 400;

/// Nothing grows without bound.
pub(crate) fn all_along(world: &World) {
    for host in &world.hosts {
        let held = host.keeper.held();
        if held > world.held_max {
            world.trace.violated("bounded", &format!("the keeper of {} holds {held} runs", host.name));
        }
    }
    for host in world.up() {
        let overlooked = world.view(host).overlooked;
        if overlooked > 0 {
            world.trace.violated(
                "an incremental settle equals one over everything",
                &format!("n{host}: {overlooked} times not"),
            );
        }
    }
    let (sent, seconds) = world.fabric.sent();
    let allowed = SENT_PER_SECOND_MAX * world.hosts.len() as u64 * (seconds + 60);
    if sent > allowed {
        world.trace.violated("bounded", &format!("{sent} messages in {seconds} s"));
    }
}
