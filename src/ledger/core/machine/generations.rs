//! Issues the generations of volumes, and fences off singletons with outdated data. Pure.

use std::time::Duration;

use super::{Entry, Machine};
use crate::command::{CommandError, Reply};
use crate::generation::{GenerationCommand, Purpose};
use crate::time::LedgerTime;

/// How long a new generation is reserved for its proposer, which writes it to the catalog at once. Gossip needs less
/// than a second, and a proposer that has died must not block others for long.
const RESERVED_FOR: Duration = Duration::from_secs(10);

/// Maximum instances with a generation: ten for each service of the largest cluster, at about 100 bytes each.
const INSTANCES_MAX: usize = 100_000;

/// The generations of one instance's volumes. They never decrease, even if the service is deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, minicbor::Encode, minicbor::Decode)]
#[cbor(map)]
pub(super) struct Generations {
    #[n(0)]
    issued: u64,
    #[n(1)]
    issued_at: LedgerTime,
    /// The latest generation with which the singleton has started.
    #[n(2)]
    started: u64,
}

impl Machine {
    pub(super) fn generation(&mut self, entry: Entry, command: &GenerationCommand) -> Result<Reply, CommandError> {
        let GenerationCommand { instance, known, purpose } = command;
        let before = self.state.generations.get(instance).copied();
        let Generations { issued, issued_at, started } = before.unwrap_or_default();
        let (after, generation) = match purpose {
            Purpose::Start | Purpose::FailOver if started > *known => return Err(CommandError::Outdated),
            Purpose::Start if started == *known => return Ok(Reply::Generation(started)),
            Purpose::Start => (Generations { issued, issued_at, started: *known }, *known),
            Purpose::FailOver if self.state.singletons.contains_key(&instance.service) => {
                return Err(CommandError::Held);
            }
            _ if issued > *known && entry.time < issued_at + RESERVED_FOR => return Err(CommandError::Outdated),
            Purpose::Raise | Purpose::FailOver => {
                let issued = issued.max(started).max(*known).saturating_add(1);
                (Generations { issued, issued_at: entry.time, started }, issued)
            }
        };
        if before.is_none() && self.state.generations.len() >= INSTANCES_MAX {
            return Err(CommandError::Full);
        }
        self.state.generations.insert(instance.clone(), after);
        Ok(Reply::Generation(generation))
    }
}
