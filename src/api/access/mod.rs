//! Connects each request to its caller's permissions, and records it in the audit log. Wiring around
//! [`narun_engine::access`].
//!
//! A caller that is admitted to the local socket ([`peer`](crate::server::peer)) has all rights. A remote caller has
//! the rights of its token. [`guard`] checks the route's action and the name in its path. Handlers then get a [`State`]
//! that acts for the token: the engine authorizes its requests, and its views and ledger queries have only what is in
//! scope.

pub(crate) mod audit;
mod authentication;
mod credentials;
pub mod deliveries;
pub(crate) mod exchange;
pub mod identity;
pub mod issuers;
mod jwt;
mod revocations;
pub mod sign_in;
pub(crate) mod signature;
mod steps;
pub(crate) mod tokens;
pub(crate) mod visibility;

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::connect_info::ConnectInfo;
use axum::extract::{FromRequestParts, MatchedPath, Request};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tokio_util::sync::CancellationToken;

use narun_client::wire::access::PAGE_SUFFIX;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_crdt::access::{Action, Grant, Right, Token};
use narun_engine::access::{Affected, Intent, Object, authorize, service_of_instance};
use narun_node::audit::Entry;
use narun_spec::unescaped;
use narun_sys::clock;

use crate::server::error::ApiError;
use crate::server::idempotency::Repeats;
use crate::server::peer::{Caller, Origin};
use crate::server::routes::{Rule, Rules};
use crate::{ApiState, Ending};
pub(crate) use authentication::known;
use authentication::{Failures, refused};
use revocations::Revocations;

/// The webhook route, through which other programs start workflows.
pub(crate) const HOOK: &str = narun_client::endpoints::BEGIN_WORKFLOW.name;

/// The caller's identity and rights. The default is the node itself, with all rights.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// Display name: a local user, or the holder of a token with its ID.
    pub(crate) who: String,
    /// The caller's address; `None` on the local socket.
    from: Option<IpAddr>,
    /// `None` for local users, who have all rights, and on the routes that need no token.
    pub(crate) token: Option<Arc<Held>>,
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
    pub(crate) fn covers(&self, name: &str) -> bool {
        self.grant().is_none_or(|grant| grant.covers(name))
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
    fn check(&self, rule: &Rule, name: &str) -> Result<(), Refusal> {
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

impl ApiState {
    /// Has the engine authorize an operation that the API carries out.
    pub(crate) async fn authorize(&self, intent: Intent) -> Result<(), Refusal> {
        if self.access.token.is_some() {
            self.node.authorize(intent).await?;
        }
        Ok(())
    }

    /// Writes an audit entry for the caller.
    pub(crate) async fn note(&self, action: &str, subject: String, detail: String) {
        let access = &self.access;
        let (who, holder, from) = (access.who.clone(), access.person(), access.from.map(|from| from.to_string()));
        let (from, action, at_ms) = (from.unwrap_or_default(), action.to_owned(), clock::now().0);
        self.audit.record(Entry { who, holder, from, action, subject, detail, at_ms, ..Entry::default() }).await;
    }

    /// The state for the requests of a caller.
    fn acting_for(&self, access: Access) -> Self {
        let node = match &access.token {
            Some(held) => self.node.on_behalf_of(held.id.clone(), Arc::new(held.token.grant())),
            None => self.node.clone(),
        };
        Self { node: node.for_user(access.person()), access, ..self.clone() }
    }
}

/// Extracts the state that acts for the caller. The router has no state of its own, so no handler can get another.
pub(crate) struct State<S>(pub(crate) S);

impl FromRequestParts<()> for State<ApiState> {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &()) -> Result<Self, Infallible> {
        Ok(Self(parts.extensions.remove().expect("the guard runs before every handler")))
    }
}

/// Response extension that names the changed object if the path does not. `None` means that nothing changed.
#[derive(Clone, Debug)]
pub(crate) struct Subject(pub(crate) Option<String>);

/// Response extension with more about the action, for its audit entry.
#[derive(Clone, Debug)]
pub(crate) struct Detail(pub(crate) String);

/// State of the authorization middleware.
pub(crate) struct Gate {
    rules: Rules,
    /// With all rights.
    state: ApiState,
    failures: Failures,
    repeats: Repeats,
    revocations: Revocations,
}

impl Gate {
    pub(crate) fn new(rules: Rules, state: ApiState, ending: &Ending) -> Self {
        let revocations = Revocations::start(state.node.clone(), ending.0.clone());
        Self { rules, state, failures: Failures::default(), repeats: Repeats::default(), revocations }
    }
}

/// Middleware that rejects unauthorized requests and audits the others.
pub(crate) async fn guard(
    axum::extract::State(gate): axum::extract::State<Arc<Gate>>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    mut request: Request,
    next: Next,
) -> Response {
    let path = request.extensions().get::<MatchedPath>().cloned();
    let is_safe = request.method().is_safe();
    let method = if *request.method() == Method::HEAD { Method::GET } else { request.method().clone() };
    let rule = path.as_ref().and_then(|path| gate.rules.get(&(method.as_str(), path.as_str())).copied());
    let rule = &rule.unwrap_or(Rule::UNKNOWN);
    let named = path.map(|path| named_in(path.as_str(), request.uri().path())).unwrap_or_default();
    let access = match caller.origin {
        Origin::Step => gate.authenticate_step(request.headers(), rule).await,
        Origin::Host(_) | Origin::Elsewhere(_) => gate.authenticate(&caller, &request, rule),
    };
    credentials::remove_key(&mut request);
    let access = match rule.name == HOOK {
        true => gate.authenticate_delivery(access, &caller, &named, &mut request).await,
        false => access,
    };
    let access = match access {
        Ok(access) => access,
        Err(refusal) => return refused(refusal),
    };
    if let Err(refusal) = access.check(rule, &named) {
        return ApiError(refusal).into_response();
    }
    let state = gate.state.acting_for(access.clone());
    request.extensions_mut().insert(state.clone());
    let ended = access.token.as_ref().map(|held| held.ended.clone());
    if let Some(ended) = &ended {
        request.extensions_mut().insert(Ending(ended.clone()));
    }
    let (response, is_repeated) = match ended {
        // A long poll ends with its token. A change is completed, or refused by the engine.
        Some(ended) if is_safe => match ended.run_until_cancelled(next.run(request)).await {
            Some(response) => (response, false),
            None => return access.ended().map_or_else(|| StatusCode::UNAUTHORIZED.into_response(), refused),
        },
        _ if rule.actions.is_none() => (next.run(request).await, false),
        // The ledger recognizes a forge's redeliveries, which may be larger than other requests.
        _ if rule.name == HOOK && deliveries::is_from_forge(request.headers()) => (next.run(request).await, false),
        _ => gate.repeats.once(&access.who, rule.name, request, next).await,
    };
    // Routes without a token take credentials in their body.
    if response.status() == StatusCode::UNAUTHORIZED
        && let Some(too_many) = access.from.and_then(|from| gate.failures.count(from).err())
    {
        return refused(too_many);
    }
    let is_done = response.status().is_success() || response.status() == StatusCode::SWITCHING_PROTOCOLS;
    if rule.is_noted && is_done && !is_repeated {
        let subject = response.extensions().get::<Subject>().map_or(Some(named), |subject| subject.0.clone());
        let detail = response.extensions().get::<Detail>().map(|detail| detail.0.clone()).unwrap_or_default();
        if let Some(subject) = subject {
            state.note(rule.name, subject, detail).await;
        }
    }
    response
}

/// Returns the values of the path parameters, such as `{name}`.
fn named_in(pattern: &str, path: &str) -> String {
    let pairs = pattern.split('/').zip(path.split('/')).filter(|(pattern, _)| pattern.starts_with('{'));
    let names: Vec<String> = pairs.map(|(_, name)| unescaped(name)).collect();
    names.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_say_what_is_changed() {
        assert_eq!(named_in("/v1/services/{name}/scale", "/v1/services/web/scale"), "web");
        assert_eq!(named_in("/v1/files/{name}", "/v1/files/a%20b%2"), "a b%2");
        assert_eq!(named_in("/v1/services", "/v1/services"), "");
    }
}
