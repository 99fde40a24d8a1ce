//! The caller of a request, and what handlers add to its audit entry. Wiring.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;

use narun_client::wire::access::PAGE_SUFFIX;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_crdt::access::{Action, Grant, Named, Right, Token};
use narun_engine::access::{Affected, Object, authorize, service_of_instance};

use crate::access::rule::Rule;

/// The caller's identity and rights. The default is the node itself, with all rights.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// Display name: a local user, or the holder of a token with its ID.
    pub(crate) who: String,
    /// The caller's address; `None` on the local socket.
    pub(crate) from: Option<IpAddr>,
    /// `None` for local users, who have all rights, and on the routes that need no token.
    pub(crate) token: Option<Arc<Held>>,
}

impl Access {
    /// The token's holder; empty for local users.
    pub(crate) fn holder(&self) -> String {
        self.token.as_ref().map(|held| held.token.holder.clone()).unwrap_or_default()
    }

    /// The user behind the request. A browser session counts as the token that it was created from.
    pub(crate) fn person(&self) -> String {
        match &self.token {
            Some(held) => held.token.holder.trim_end_matches(PAGE_SUFFIX).to_owned(),
            None => self.who.clone(),
        }
    }

    pub(crate) fn grant(&self) -> Option<&Grant> {
        self.token.as_ref().map(|held| &*held.grant)
    }

    /// The caller's grant, if it has a scope.
    pub(crate) fn scope(&self) -> Option<&Grant> {
        self.grant().filter(|grant| grant.is_scoped())
    }

    /// Whether a name is in the caller's scope.
    pub(crate) fn covers(&self, kind: Named, name: &str) -> bool {
        self.grant().is_none_or(|grant| grant.covers(kind, name))
    }

    /// Names the object of the request, for the audit entry of a refusal.
    pub(crate) fn asks_about(&self, object: &impl ToString) {
        self.token.iter().for_each(|held| drop(held.object.set(object.to_string())));
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.grant().is_none_or(|grant| grant.right == Right::Admin)
    }

    /// The user that the caller may run programs as, if the token allows exactly one.
    pub(crate) fn only_user(&self) -> Option<String> {
        let users = &self.grant()?.run_as;
        users.first().filter(|_| users.len() == 1).cloned()
    }

    /// The refusal for a caller whose token has expired or was revoked during the request.
    pub(crate) fn ended(&self) -> Option<Refusal> {
        let held = self.token.as_ref().filter(|held| held.ended.is_cancelled())?;
        Some(Refusal::new(RefusalCode::NoToken, format!("the token `{}` has expired or was revoked", held.id)))
    }

    /// Checks that the caller may take one of a route's actions on the object in its path.
    pub(crate) fn check(&self, rule: &Rule, name: &str) -> Result<(), Refusal> {
        let Some(grant) = self.grant() else { return Ok(()) };
        let actions = rule.actions.unwrap_or_default();
        let action: Option<&Action> = actions.iter().find(|action| grant.permits(**action)).or(actions.first());
        let object = rule.object.map(|kind| match kind {
            "instance" => Object::new("service", service_of_instance(name)),
            kind => Object::new(kind, name),
        });
        authorize(grant, action.copied().map(Affected::Action).into_iter().chain(object.map(Affected::Name)))
    }
}

/// The token of a request.
#[derive(Debug)]
pub(crate) struct Held {
    pub(crate) id: String,
    pub(crate) token: Token,
    /// Its scope includes the parts that the apps in it had when the request arrived.
    pub(crate) grant: Arc<Grant>,
    /// Cancelled when the token expires or is revoked.
    pub(crate) ended: CancellationToken,
    /// What the request is about, if its path does not say that.
    pub(crate) object: OnceLock<String>,
}

/// Response extension that names the changed object if the path does not. `None` means that nothing changed.
#[derive(Clone, Debug)]
pub(crate) struct Subject(pub(crate) Option<String>);

/// Response extension with more about the action, for its audit entry.
#[derive(Clone, Debug)]
pub(crate) struct Detail(pub(crate) String);
