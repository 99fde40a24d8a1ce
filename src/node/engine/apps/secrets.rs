//! The values of secrets that a revision of an app brings. Pure.
//!
//! A staged value is the internal secret `staged/NAME/VERSION-ID`. It has a document of its own, because a series of
//! failed deploys would push the current value out of the secret's history. Its plaintext already has the secret's name
//! and the new version, so making it current needs no key. `--with-secrets` stages a value from that history again.

use std::collections::BTreeSet;

use narun_core::ids::{AppName, SecretName};
use narun_crdt::catalog::DocKey;
use narun_crdt::secret::{Secret, SecretPin, SecretPins};
use narun_spec::ServiceSpec;

use super::{App, Up};
use crate::ClusterState;
use crate::editor::Editor;
use crate::out::Out;
use crate::services::Rev;

/// A value that `narun up` has sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sent {
    /// The secret has it.
    Current,
    Staged(SecretPin),
    /// For a dry run: it is stored before the real request.
    New,
}

impl Up {
    pub(super) fn staged(&self) -> SecretPins {
        let pin = |(name, sent): (&SecretName, &Sent)| match sent {
            Sent::Staged(pin) => Some((name.clone(), *pin)),
            Sent::Current | Sent::New => None,
        };
        self.secrets.iter().filter_map(pin).collect()
    }
}

impl ClusterState {
    /// The current revisions of the parts that an app lists.
    fn listed<'a>(&'a self, app: &'a App) -> impl Iterator<Item = &'a Rev> {
        app.current.revision.parts.iter().filter_map(|part| Some(&self.in_line(part)?.current))
    }

    /// A staged value that some parts have from a revision that has neither completed nor been undone. A rollback can
    /// return the other parts to the code and the values that they ran.
    fn unfinished_pin(&self, app: &AppName, name: &SecretName) -> Option<SecretPin> {
        let app = self.apps.get(app)?;
        let staged = app.line().filter_map(|rev| Some((rev, *rev.revision.secrets.get(name)?)));
        let mut staged =
            staged.filter(|(rev, pin)| self.secrets.is_pending(name, pin) && app.undone_for(rev).is_none());
        let is_used = |pin: &SecretPin| self.listed(app).any(|rev| rev.revision.secrets.get(name) == Some(pin));
        staged.find_map(|(_, pin)| Some(pin).filter(is_used))
    }

    /// The pins of a part's next revision. Those without effect stay, because they are part of its launch hash.
    pub(super) fn next_pins(&self, up: &Up, spec: &ServiceSpec) -> SecretPins {
        let current = self.services.get(&spec.name).map(|service| &service.current);
        let pin = |name: &SecretName| {
            let of = |rev: &Rev| rev.revision.secrets.get(name).copied();
            let is_pending = |pin: &SecretPin| self.secrets.is_pending(name, pin);
            let pin = match (up.secrets.get(name), current.filter(|rev| rev.spec.uses_secret(name))) {
                (Some(Sent::Staged(pin)), _) => Some(*pin),
                (Some(Sent::Current), own) => own.and_then(of).filter(|pin| !is_pending(pin)),
                (_, Some(own)) => of(own).filter(is_pending).or_else(|| self.unfinished_pin(&up.app, name)).or(of(own)),
                (_, None) => self.listed(self.apps.get(&up.app)?).filter_map(of).find(is_pending),
            };
            Some((name.clone(), pin?))
        };
        spec.secrets().into_iter().filter_map(pin).collect()
    }

    /// The values that a healthy revision makes current. One that only some of its users have stays with them, as with
    /// a database that a rollback has left alone.
    fn due_values(&self, app: &App) -> Vec<(SecretName, Secret)> {
        let revision = &app.current.revision;
        if !app.current.is_completed || self.listed(app).count() < revision.parts.len() {
            return Vec::new();
        }
        let mut seen = BTreeSet::new();
        let pins = revision.secrets.iter().chain(self.listed(app).flat_map(|rev| &rev.revision.secrets));
        let is_shared = |(name, pin): &(&SecretName, &SecretPin)| {
            let mut users = self.listed(app).filter(|rev| rev.spec.uses_secret(name));
            self.secrets.is_pending(name, pin) && users.all(|rev| rev.revision.secrets.get(*name) == Some(*pin))
        };
        let due = pins.filter(is_shared).filter(|(name, _)| seen.insert(*name));
        due.filter_map(|(name, pin)| Some((name.clone(), self.promoted(name, *pin)?))).collect()
    }
}

impl Editor<'_> {
    /// Makes the values of an app's healthy revision current. Returns true if there were any.
    pub(crate) fn promote_values(&mut self, name: &AppName, out: &mut Out) -> bool {
        let cluster = self.cluster();
        let app = cluster.apps.get(name).filter(|app| cluster.is_in_charge(app));
        let due = app.map(|app| cluster.due_values(app)).unwrap_or_default();
        let has_any = !due.is_empty();
        for (name, value) in due {
            self.put_value(&name, value, out);
        }
        has_any
    }

    pub(super) fn put_value(&mut self, name: &SecretName, value: Secret, out: &mut Out) {
        self.put_revision(&DocKey::secret(name), |number| Secret { number, ..value }.encode(), out);
    }
}
