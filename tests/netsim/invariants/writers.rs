//! A singleton's volumes have one writer, and its data never goes back.
//!
//! A *copy* of the data is a host's volumes between two installations of staged data. The instance runs on one copy at
//! a time, never returns to a copy that it has left, and starts on empty volumes only the first time.

use narun_core::ids::ServiceName;

use crate::world::World;

const ONE_WRITER: &str = "two hosts never write at once";
pub(crate) const NO_RETURN: &str = "replaced data is never used again";

/// The copies on which the instance has run, in order: each a host, and its number of installations.
#[derive(Default)]
pub(crate) struct Writers(pub(crate) Vec<(usize, u64)>);

/// The hosts that run a service.
pub(crate) fn hosts_of(world: &World, service: &ServiceName) -> Vec<usize> {
    let runs =
        |host: &usize| world.hosts[*host].keeper.living().iter().any(|run| run.plan.instance.service == *service);
    (0..world.hosts.len()).filter(runs).collect()
}

impl Writers {
    pub(crate) fn check(&mut self, world: &World, service: &ServiceName) {
        let copy = match hosts_of(world, service)[..] {
            [] => return,
            [host] => (host, world.hosts[host].keeper.installations()),
            ref hosts => return world.trace.violated(ONE_WRITER, &format!("{service} runs on {hosts:?}")),
        };
        if self.0.last() == Some(&copy) {
            return;
        }
        if self.0.contains(&copy) || (copy.1 == 0 && !self.0.is_empty()) {
            world.trace.violated(NO_RETURN, &format!("{service} runs on {copy:?} after {:?}", self.0));
        }
        self.0.push(copy);
    }
}
