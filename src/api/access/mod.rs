//! Connects each request to its caller's permissions, and records it in the audit log. Wiring around
//! [`narun_engine::access`].
//!
//! A caller that is admitted to the local socket ([`peer`](crate::server::peer)) has all rights. A remote caller has
//! the rights of its token. [`guard`] checks the route's action and the name in its path. Handlers then get a [`State`]
//! that acts for the token: the engine authorizes its requests, and its views and ledger queries have only what is in
//! scope.

pub(crate) mod audit;
mod authentication;
pub(crate) mod caller;
pub(crate) mod credentials;
pub mod deliveries;
pub(crate) mod exchange;
pub(crate) mod failures;
pub(crate) mod gate;
pub mod identity;
pub mod issuers;
mod jwt;
pub(crate) mod recording;
mod revocations;
pub(crate) mod rule;
pub mod sign_in;
pub(crate) mod signature;
mod steps;
pub(crate) mod tokens;
pub(crate) mod visibility;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::connect_info::ConnectInfo;
use axum::extract::{MatchedPath, Request};
use axum::http::header::AUTHORIZATION;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use narun_core::refusal::RefusalCode;
use narun_spec::unescaped;

use crate::access::caller::{Detail, Subject};
use crate::access::gate::{Gate, HOOK};
use crate::access::recording::RecordedBody;
use crate::access::rule::Rule;
use crate::server::error::{ApiError, NotAllowed};
use crate::server::peer::{Caller, Origin};
use crate::state::Ending;
use authentication::refused;

/// The subject of an action that names no object.
const WHOLE_CLUSTER: &str = "cluster";

/// Numbers the requests of this process for the log.
static REQUESTS: AtomicU64 = AtomicU64::new(1);

/// Middleware that rejects unauthorized requests, and writes the audit log.
#[tracing::instrument(name = "request", skip_all, fields(id = REQUESTS.fetch_add(1, Ordering::Relaxed), operation))]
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
    tracing::Span::current().record("operation", rule.name);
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
        Err(refusal) => {
            if let Origin::Elsewhere(connection) = &caller.origin
                && refusal.code == RefusalCode::NoToken
                && request.headers().contains_key(AUTHORIZATION)
            {
                recording::note_invalid_token(&gate.state, connection.address, rule.name, &refusal.message).await;
            }
            return refused(refusal);
        }
    };
    let state = gate.state.acting_for(access.clone());
    if let Err(refusal) = access.check(rule, &named) {
        recording::note_refusal(&state, rule.name, named, &refusal.message).await;
        return ApiError(refusal).into_response();
    }
    let (uri, body) = (request.uri().clone(), rule.notes_body.then(RecordedBody::default));
    body.iter().for_each(|body| drop(request.extensions_mut().insert(body.clone())));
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
    tracing::debug!(status = response.status().as_u16(), "responded");
    let is_done = response.status().is_success() || response.status() == StatusCode::SWITCHING_PROTOCOLS;
    if let Some(NotAllowed(why)) = response.extensions().get() {
        recording::note_refusal(&state, rule.name, named, why).await;
    } else if rule.is_noted && is_done && !is_repeated {
        let named = if named.is_empty() { WHOLE_CLUSTER.to_owned() } else { named };
        let subject = response.extensions().get::<Subject>().map_or(Some(named), |subject| subject.0.clone());
        let own = response.extensions().get::<Detail>().map(|detail| detail.0.clone());
        if let Some(subject) = subject {
            state
                .note(rule.name, subject, own.unwrap_or_else(|| recording::described(uri.query(), body.as_ref())))
                .await;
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
