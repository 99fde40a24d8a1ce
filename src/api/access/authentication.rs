//! Finds out who sends a request, and slows down those who guess tokens. Wiring.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::HeaderValue;
use axum::http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use axum::response::{IntoResponse, Response};

use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::time::Wall;
use narun_crdt::access::{Bearer, Token};
use narun_engine::view::View;
use narun_sys::clock;

use super::credentials::{self, Absent};
use crate::access::caller::{Access, Held};
use crate::access::failures::FAILURES_WITHIN;
use crate::access::gate::{Gate, HOOK};
use crate::access::rule::Rule;
use crate::server::error::ApiError;
use crate::server::peer::{Caller, Origin};

impl Gate {
    pub(super) fn authenticate(&self, caller: &Caller, request: &Request, rule: &Rule) -> Result<Access, Refusal> {
        let connection = match &caller.origin {
            Origin::Host(user) => {
                caller.verdict.clone().inspect_err(|reason| tracing::warn!(%reason, "api caller refused"))?;
                return Ok(Access { who: user.clone(), from: None, token: None });
            }
            Origin::Step => return Err(no_token()),
            Origin::Elsewhere(connection) => connection,
        };
        let from = Some(connection.address);
        if rule.actions.is_none() {
            return Ok(Access { who: "anybody".to_owned(), from, token: None });
        }
        let (view, now) = (self.state.node.view(), clock::now());
        let bearer = match credentials::token(request, rule.name == HOOK, view.me.cluster) {
            Ok(bearer) => Ok(bearer),
            Err(Absent::Malformed(reason)) => Err(reason),
            Err(Absent::NoCredentials) => return Err(no_token()),
            Err(Absent::OtherScheme) => {
                let text = "this request requires a token; its `Authorization` header has another scheme than `Bearer`";
                return Err(Refusal::new(RefusalCode::NoToken, text)
                    .hint("send `Authorization: Bearer TOKEN`; a proxy must not replace that header"));
            }
        };
        let (id, token) = match bearer.and_then(|bearer| known(&view, &bearer, now)) {
            Ok(found) => found,
            Err(reason) => {
                self.failures.count(connection.address)?;
                tracing::warn!(from = %connection.address, reason, "api caller refused");
                return Err(Refusal::new(RefusalCode::NoToken, reason)
                    .hint("ask an administrator for a new token; `narun token create` on any node creates one"));
            }
        };
        connection.prove();
        let (who, grant, ended) =
            (format!("{} (token {id})", token.holder), view.apps.widened(&token.grant()), self.revocations.watch(&id));
        Ok(Access {
            who,
            from,
            token: Some(Arc::new(Held { id, token, grant: Arc::new(grant), ended, object: Default::default() })),
        })
    }
}

fn no_token() -> Refusal {
    Refusal::new(RefusalCode::NoToken, "this request requires a token")
        .hint("send it as `Authorization: Bearer TOKEN`; `narun token create` creates one on any node")
}

/// The response to a caller that is not authenticated.
pub(super) fn refused(refusal: Refusal) -> Response {
    let header = match refusal.code {
        RefusalCode::NoToken => Some((WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))),
        RefusalCode::Limit => Some((RETRY_AFTER, HeaderValue::from(FAILURES_WITHIN.as_secs()))),
        _ => None,
    };
    let mut response = ApiError(refusal).into_response();
    response.headers_mut().extend(header);
    response
}

/// Looks up a bearer token in the catalog and checks that it is valid.
pub(crate) fn known(view: &View, bearer: &Bearer, now: Wall) -> Result<(String, Token), String> {
    if bearer.cluster != view.me.cluster {
        return Err("this token is for another cluster".to_owned());
    }
    let id = bearer.id();
    // `blake3::Hash` compares in constant time.
    let is_it = |known: &&Token| blake3::Hash::from(known.hash) == blake3::Hash::from(known.hash_of(&bearer.secret));
    match view.token(&id).filter(is_it) {
        None => Err(format!("the token `{id}` was revoked, or is not known on this node yet")),
        Some(known) if known.expires <= now => Err(format!("the token `{id}` expired at {}", known.expires)),
        Some(known) => Ok((id, known.clone())),
    }
}
