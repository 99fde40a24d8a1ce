//! Values that belong to a revision of an app until it is healthy. Pure.
//!
//! `narun up` stores a new value of an existing secret as an internal secret, and the revisions of the parts pin it.
//! They get that value, while earlier revisions keep getting the current one. A healthy revision copies it into the
//! secret. A staged value takes a version of its secret, so a later `secret set` has a higher one and prevails at once.

use std::borrow::Cow;
use std::time::Duration;

use narun_core::feature::Feature;
use narun_core::ids::SecretName;
use narun_core::refusal::Refusal;
use narun_crdt::catalog::DocKey;
use narun_crdt::secret::{STAGED_AREA, Secret, SecretPin, SecretPins};

use super::{Secrets, write_secret};
use crate::ClusterState;
use crate::effect::Response;
use crate::input::SealedSecret;
use crate::out::Out;
use crate::requests::Answer;
use crate::services::Used;

/// How long a staged value is kept although no revision pins it: longer than a build and an ordinary partition.
const UNPINNED_FOR: Duration = Duration::from_secs(86_400);

/// How many values of one secret may be staged. Each failed deploy within a day can leave one.
const STAGED_MAX: usize = 200;

impl Secrets {
    /// Whether a pinned value has not become current, and has not been replaced.
    pub(crate) fn is_pending(&self, name: &SecretName, pin: &SecretPin) -> bool {
        self.of.get(name).is_some_and(|secret| secret.version < pin.version)
    }

    /// The version that a revision with these pins gets.
    pub(crate) fn version(&self, name: &SecretName, pins: &SecretPins) -> Option<u32> {
        Some(self.of.get(name)?.version.max(pins.get(name).map_or(0, |pin| pin.version)))
    }

    /// The secret that holds that version.
    pub(super) fn holder<'a>(&self, name: &'a SecretName, pins: &SecretPins) -> Cow<'a, SecretName> {
        let pending = pins.get(name).filter(|pin| self.is_pending(name, pin));
        pending.map_or(Cow::Borrowed(name), |pin| Cow::Owned(pin.holder(name)))
    }

    /// That version, once it has arrived and is encrypted with its number.
    pub(super) fn value(&self, name: &SecretName, pins: &SecretPins) -> Option<&Secret> {
        self.of.get(&*self.holder(name, pins)).filter(|value| Some(value.version) == self.version(name, pins))
    }

    /// The staged values of a secret, including those that are no longer pending.
    pub(crate) fn staged<'a>(&'a self, name: &'a SecretName) -> impl Iterator<Item = (SecretPin, &'a Secret)> {
        let following = self.of.range(SecretName::internal(STAGED_AREA, &format!("{name}/"))..);
        following.map_while(move |(holder, value)| {
            SecretPin::of_holder(holder).filter(|(secret, _)| secret == name).map(|(_, pin)| (pin, value))
        })
    }
}

/// Stores a value that `narun up` has sent. A new secret has no value to protect, and older members know no pins, so
/// in these cases the value becomes current at once.
pub(crate) fn stage_secret(
    cluster: &ClusterState,
    sealed: SealedSecret,
    checkout: Option<String>,
    out: &mut Out,
) -> Answer {
    let name = sealed.new.name.clone();
    let value = Secret { checkout, ..cluster.next_value(sealed)? };
    if !cluster.stages(&name) {
        write_secret(&name, value, out);
        return Ok(Response::SecretStaged(None));
    }
    if cluster.secrets.staged(&name).count() >= STAGED_MAX {
        let text = format!("`{name}` has {STAGED_MAX} values from deploys of the last day, which is the limit");
        return Err(Refusal::limit(text).hint("store the value with `narun secret set`"));
    }
    let pin = SecretPin::new(value.version, &value);
    write_secret(&pin.holder(&name), value, out);
    Ok(Response::SecretStaged(Some(pin)))
}

impl ClusterState {
    /// Whether a new value from `narun up` would be staged.
    pub(crate) fn stages(&self, name: &SecretName) -> bool {
        self.secrets.of.contains_key(name) && self.all_know("staged secrets", Feature::SafeDeploys).is_ok()
    }

    /// The pins of a secret in the retained revisions of all services.
    fn pins_of<'a>(&'a self, name: &'a SecretName) -> impl Iterator<Item = SecretPin> {
        let revisions = self.services.users(&Used::Secret(name.clone())).flat_map(|service| &service.history);
        revisions.filter_map(move |rev| rev.revision.secrets.get(name).copied())
    }

    /// The highest version that a staged value of a secret has taken.
    pub(super) fn last_staged_version(&self, name: &SecretName) -> u32 {
        let pins = self.secrets.staged(name).map(|(pin, _)| pin).chain(self.pins_of(name));
        pins.map(|pin| pin.version).max().unwrap_or_default()
    }

    /// The revision of a secret that makes a pending value current. The secret keeps its settings.
    pub(crate) fn promoted(&self, name: &SecretName, pin: SecretPin) -> Option<Secret> {
        let current = self.secrets.of.get(name).filter(|current| current.version < pin.version)?;
        let value = self.secrets.value(name, &[(name.clone(), pin)].into())?.clone();
        let Secret { description, services, nodes, settings_at, created, .. } = current.clone();
        let narrows = !nodes.is_empty() && !value.readers.iter().all(|reader| nodes.contains(&reader.node));
        let sealings_asked = value.sealings_asked + u32::from(narrows);
        Some(Secret { description, services, nodes, settings_at, created, sealings_asked, ..value })
    }

    /// The pin that restores an earlier version of a secret, and the value to stage for it, unless that is staged. The
    /// [`Sealer`](super::Sealer) encrypts it with its new version.
    pub(crate) fn restaged(&self, name: &SecretName, version: u32) -> Result<(SecretPin, Option<Secret>), Refusal> {
        self.all_know("restoring secrets", Feature::SafeDeploys)?;
        let is_it = |(pin, _): &(SecretPin, _)| pin.version == version && self.secrets.is_pending(name, pin);
        if let Some((pin, _)) = self.secrets.staged(name).find(is_it) {
            return Ok((pin, None));
        }
        let stored = self.secrets.of.get(name).zip(self.catalog.get(&DocKey::secret(name)));
        let hint = "set the value with `narun secret set`, and roll back without `--with-secrets`";
        let Some(value) = stored.and_then(|(current, entry)| current.earlier(entry.content(), version)) else {
            return Err(Refusal::not_found(format!("version {version} of `{name}` is no longer stored")).hint(hint));
        };
        if self.sealer_of(name, &value, |_| true).is_none() {
            let text = format!("no node that can decrypt version {version} of `{name}` is up");
            return Err(Refusal::unavailable(text).hint(hint));
        }
        let value = Secret { updated: self.now.wall, author: self.me, ..value };
        Ok((SecretPin::new(self.next_version(name), &value), Some(value)))
    }

    /// The holders of the staged values that this node should delete.
    pub(crate) fn abandoned_values(&self) -> Vec<SecretName> {
        let is_abandoned = |(holder, value): &(&SecretName, &Secret)| {
            let is_pinned = |(name, pin): (SecretName, SecretPin)| {
                self.secrets.is_pending(&name, &pin) && self.pins_of(&name).any(|other| other == pin)
            };
            (value.author == self.me || !self.nodes.is_member(&value.author))
                && self.now.wall.since(value.updated) > UNPINNED_FOR
                && !SecretPin::of_holder(holder).is_some_and(is_pinned)
        };
        let staged = self.secrets.internal(STAGED_AREA).filter(|_| self.caught_up);
        staged.filter(is_abandoned).map(|(holder, _)| holder.clone()).collect()
    }
}
