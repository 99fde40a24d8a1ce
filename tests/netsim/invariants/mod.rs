//! The invariants. Some hold at all times, others once the world is healed and quiet.

pub(crate) mod acknowledged;
pub(crate) mod bounded;
mod check;
pub(crate) mod convergence;
pub(crate) mod copies;
pub(crate) mod last_copies;
pub(crate) mod membership;
pub(crate) mod one_run;
pub(crate) mod replicas;
pub(crate) mod rollouts;
pub(crate) mod slots;
pub(crate) mod snapshots;
pub(crate) mod verified;
pub(crate) mod work;

pub(crate) use check::Check;

use crate::calm::Calm;
use crate::world::World;

/// Checked at every step of the world. `one_run` and `verified` are checked separately, at each launch.
pub(crate) fn all_along(world: &mut World) {
    membership::only_by_admission(world);
    bounded::all_along(world);
    Calm::look(world);
}

/// Checks the invariants that must eventually hold after healing. The `dead` hosts stay down.
pub(crate) fn at_rest(world: &World, dead: &[usize]) -> Result<(), String> {
    convergence::members_see_one_another(world, dead)?;
    convergence::catalogs_agree(world)?;
    convergence::settings_agree(world)?;
    acknowledged::kept_everywhere(world)?;
    replicas::run_as_wanted(world, |_| true)?;
    replicas::are_shown_everywhere(world, |_| true)?;
    copies::of_every_binary(world)
}
