//! The keys that encrypt states. Pure.
//!
//! A key is an internal secret that every member can read. The first write creates it. Keys have random names and are
//! never replaced, so two first writes at once create two keys, and both stay readable.

use std::collections::BTreeSet;

use rand::RngExt;

use narun_core::ids::SecretName;
use narun_core::refusal::Refusal;
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::task::Sealed;
use narun_crdt::state::KEY_AREA;

use super::StateResponse;
use super::writes::respond_when_stored;
use crate::ClusterState;
use crate::input::{NewSecret, SealedSecret};
use crate::out::Out;
use crate::secrets::{Readability, put_secret};

pub(super) fn key_for_writing(cluster: &ClusterState, out: &mut Out) -> Result<StateResponse, Refusal> {
    cluster.check_carries_states()?;
    let names: BTreeSet<&SecretName> = cluster.secrets.internal(KEY_AREA).map(|(name, _)| name).collect();
    if let Some(sealed) = names.into_iter().find_map(|name| cluster.state_key(name).ok()) {
        return Ok(StateResponse::Key(sealed));
    }
    let name = SecretName::internal(KEY_AREA, &format!("{:016x}", out.rng.random::<u64>()));
    let new = NewSecret::unchanged(name.clone());
    let (version, readers) = cluster.next_sealing(&new)?;
    Ok(StateResponse::NewKey { name, version, readers })
}

pub(super) fn put_state_key(
    cluster: &ClusterState,
    id: u64,
    sealed: SealedSecret,
    out: &mut Out,
) -> Result<(), Refusal> {
    let key = DocKey::secret(&sealed.new.name);
    put_secret(cluster, sealed, out)?;
    respond_when_stored(cluster, id, key, StateResponse::Done, out);
    Ok(())
}

impl ClusterState {
    pub(super) fn state_key(&self, name: &SecretName) -> Result<Sealed, Refusal> {
        self.check_carries_states()?;
        match self.readability(name) {
            Readability::Readable(sealed) => Ok(sealed),
            Readability::Coming | Readability::Missing => {
                Err(Refusal::unavailable("this node cannot decrypt the states yet")
                    .hint("it gets the key from a member that was in the cluster before it; try again"))
            }
        }
    }

    fn check_carries_states(&self) -> Result<(), Refusal> {
        match self.carries_states() {
            true => Ok(()),
            false => Err(Refusal::not_allowed("an operator-only member cannot decrypt states")
                .hint("connect to a node that runs workloads, with `--api`")),
        }
    }
}
