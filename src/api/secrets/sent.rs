//! The values of secrets that `narun up` sends: compares them with the stored ones, and stages the new ones. Wiring.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use narun_client::wire::{Hidden, NewSecret};
use narun_core::ids::{AppName, SecretName, ServiceName};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::secret_value::SecretValue;
use narun_crdt::access::Action;
use narun_engine::access::{Affected, authorize};
use narun_engine::apps::Sent;
use narun_engine::input;
use narun_engine::view::{SecretView, View};
use narun_spec::app::is_secret_of;
use narun_spec::{ENV_MAX, ServiceSpec};

use super::{TRIES_MAX, value_of};
use crate::state::ApiState;

/// The length limit of the name of a checkout, in bytes.
const CHECKOUT_LEN_MAX: usize = 64;

/// How long other nodes get to encrypt the secrets for this one. Afterwards, the values count as new.
const READABLE_WITHIN: Duration = Duration::from_secs(5);

/// The secrets of one request.
pub(crate) struct SentSecrets<'a> {
    state: &'a ApiState,
    app: &'a AppName,
    checkout: Option<String>,
    values: BTreeMap<SecretName, SecretValue>,
    pub(crate) found: BTreeMap<SecretName, Sent>,
}

fn known<'a>(view: &'a View, name: &SecretName) -> Option<&'a SecretView> {
    view.secrets.binary_search_by(|secret| secret.name.cmp(name)).ok().map(|at| &*view.secrets[at])
}

impl<'a> SentSecrets<'a> {
    /// Finds out which values the cluster has.
    pub(crate) async fn compare(
        state: &'a ApiState,
        app: &'a AppName,
        sent: &BTreeMap<String, Hidden>,
        checkout: Option<String>,
    ) -> Result<Self, Refusal> {
        if sent.len() > ENV_MAX {
            return Err(Refusal::limit(format!("too many secrets: the limit is {ENV_MAX}")));
        }
        if checkout.as_ref().is_some_and(|it| it.len() > CHECKOUT_LEN_MAX) {
            return Err(Refusal::limit(format!("`checkout` is too long: the limit is {CHECKOUT_LEN_MAX} bytes")));
        }
        let mut secrets = Self { state, app, checkout, values: BTreeMap::new(), found: BTreeMap::new() };
        if !sent.is_empty() {
            secrets.check_right()?;
        }
        for (name, value) in sent {
            let secret = SecretName::new(name).map_err(Refusal::invalid)?;
            if !is_secret_of(app, &secret) {
                return Err(Refusal::invalid(format!("the name of the secret `{name}` must start with `{app}.`")));
            }
            let (name, value) = (name.clone(), Some(value.clone()));
            let asked = NewSecret { name, value, value_base64: None, description: None, services: None, nodes: None };
            secrets.values.extend(value_of(&asked)?.map(|value| (secret, value)));
        }
        secrets.become_reader().await;
        for (name, value) in &secrets.values {
            let stored = state.node.seal_for(input::NewSecret::unchanged(name.clone())).await?;
            let has =
                |version, sealed: &[u8]| state.vault.open(name.as_str(), version, sealed).is_ok_and(|it| it == *value);
            let sent = match stored.staged.iter().find(|(pin, sealed)| has(pin.version, sealed)) {
                _ if stored.current.as_ref().is_some_and(|(version, sealed)| has(*version, sealed)) => Sent::Current,
                staged => staged.map_or(Sent::New, |(pin, _)| Sent::Staged(*pin)),
            };
            secrets.found.insert(name.clone(), sent);
        }
        Ok(secrets)
    }

    fn check_right(&self) -> Result<(), Refusal> {
        self.state.access.grant().map_or(Ok(()), |grant| authorize(grant, [Affected::Action(Action::SecretWrite)]))
    }

    /// Has the stored values encrypted for this node, which could not compare them otherwise.
    async fn become_reader(&self) {
        let is_readable = |view: &View, name| {
            known(view, name).is_none_or(|secret| view.me.name.as_ref().is_some_and(|me| secret.readers.contains(me)))
        };
        let (view, mut asked) = (self.state.node.view(), Vec::new());
        let stores_secrets = view.nodes.iter().any(|node| node.key == view.me.key && node.role.carries_work());
        for name in self.values.keys().filter(|name| stores_secrets && !is_readable(&view, *name)) {
            asked.extend(self.state.node.ask_to_compare_secret(name.clone()).await.is_ok().then_some(name));
        }
        let all = self.state.node.when(|view| asked.iter().all(|name| is_readable(view, *name)).then_some(()));
        drop(tokio::time::timeout(READABLE_WITHIN, all).await);
    }

    /// Adds the secrets that an earlier request has stored and that a new part uses, so that it may use them too.
    pub(crate) fn include_kept<'s>(&mut self, specs: impl Iterator<Item = &'s ServiceSpec>) {
        let view = self.state.node.view();
        for spec in specs.filter(|spec| view.service(spec.name.as_str()).is_none()) {
            let is_closed = |name: &&SecretName| {
                let secret = known(&view, name).filter(|_| is_secret_of(self.app, name));
                let parts = view.apps.all.get(self.app).into_iter().flat_map(|app| &app.current.revision.parts);
                let has_all_parts = |it: &SecretView| parts.clone().all(|part| it.services.contains(&part.service));
                secret.is_some_and(|it| it.checkout.is_some() && has_all_parts(it) && !it.services.contains(&spec.name))
            };
            let closed: Vec<&SecretName> =
                spec.secrets().into_iter().filter(is_closed).filter(|_| self.check_right().is_ok()).collect();
            for name in closed {
                self.found.entry(name.clone()).or_insert(Sent::Current);
            }
        }
    }

    /// The secrets that get another value.
    pub(crate) fn replaced(&self) -> Vec<String> {
        self.found.iter().filter(|(_, sent)| **sent != Sent::Current).map(|(name, _)| name.to_string()).collect()
    }

    /// The secrets whose value has come from another place, and that get another value or that `specs` no longer use.
    pub(crate) fn set_elsewhere(&self, specs: &[&ServiceSpec]) -> Vec<String> {
        let view = self.state.node.view();
        let is_foreign =
            |name| known(&view, name).is_some_and(|it| it.checkout.is_none() || it.checkout != self.checkout);
        let replaced = self.found.iter().filter(|(_, sent)| **sent != Sent::Current).map(|(name, _)| name);
        let deployed = specs.iter().filter_map(|spec| view.service(spec.name.as_str()));
        let dropped = deployed.flat_map(|service| service.current.spec.secrets()).filter(|name| {
            is_secret_of(self.app, name)
                && !self.found.contains_key(*name)
                && !specs.iter().any(|it| it.uses_secret(name))
        });
        let foreign: BTreeSet<&SecretName> = replaced.chain(dropped).filter(|name| is_foreign(*name)).collect();
        foreign.into_iter().map(ToString::to_string).collect()
    }

    /// Stages the new values. It lets `parts` use the secrets, and the parts that a rollback could bring back.
    pub(crate) async fn store(&mut self, parts: impl IntoIterator<Item = ServiceName>) -> Result<(), Refusal> {
        let (state, view) = (self.state, self.state.node.view());
        let owned = view.apps.owners.iter().filter(|(_, of)| of.app == *self.app).map(|(service, _)| service.clone());
        let parts: BTreeSet<ServiceName> = owned.chain(parts).collect();
        for (name, sent) in &mut self.found {
            let new = input::NewSecret { services: Some(parts.clone()), ..input::NewSecret::unchanged(name.clone()) };
            let has_other_parts = known(&view, name).is_some_and(|secret| secret.services != parts);
            if has_other_parts {
                state.node.change_secret(new.clone()).await?;
            }
            if has_other_parts || *sent == Sent::New {
                if let Some(value) = self.values.get(name).filter(|_| *sent == Sent::New) {
                    *sent = stage(state, new, value, self.checkout.as_ref()).await?;
                }
                state.note("set-secret", name.to_string(), format!("with the app `{}`", self.app)).await;
            }
        }
        Ok(())
    }
}

async fn stage(
    state: &ApiState,
    new: input::NewSecret,
    value: &SecretValue,
    checkout: Option<&String>,
) -> Result<Sent, Refusal> {
    crate::certificates::check_value(&state.node.view(), &new.name, value)?;
    let mut tries = 0;
    loop {
        tries += 1;
        let sealed = state.node.seal_for(new.clone()).await?.seal(new.clone(), value.clone()).await?;
        match state.node.stage_secret(sealed, checkout.cloned()).await {
            Err(refusal) if refusal.code == RefusalCode::Conflict && tries < TRIES_MAX => {}
            staged => return Ok(staged?.map_or(Sent::Current, Sent::Staged)),
        }
    }
}
