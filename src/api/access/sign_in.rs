//! Browser sign-in, with a single-use link or a token. Wiring.
//!
//! A session is a token split into two halves. One is a cookie, which no script can read. The web UI stores the other,
//! which no other site or port can read. Neither half is useful alone. Nodes therefore keep no session state, every
//! node accepts the session, and revoking the token ends it.

use std::time::Duration;

use axum::http::header::{CACHE_CONTROL, ORIGIN, SET_COOKIE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use tokio::time::Instant;

use narun_client::wire::Hidden;
use narun_client::wire::access::{EndOfSession, MadeLink, MadeSession, NewLink, NewSession, Session};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_crdt::access::{Action, Bearer, Grant, Right, Token};
use narun_sys::clock;

use super::authentication::known;
use crate::access::caller::Subject;
use crate::access::credentials::{cookie_name, is_from_another_site, joined};
use crate::server::error::{ApiError, Body, Params};
use crate::state::{ApiState, State};

/// Lifetime of a link: long enough for a browser to start.
const GOOD_FOR: Duration = Duration::from_secs(60);

/// Maximum number of unused links of one caller.
const LINKS_MAX: usize = 100;

/// The unused links issued by this node.
#[derive(Default)]
pub struct Links(Mutex<Vec<Link>>);

struct Link {
    /// BLAKE3 of its code.
    hash: blake3::Hash,
    /// The caller that created the link.
    by: String,
    token: Bearer,
    is_temporary: bool,
    until: Instant,
}

impl Links {
    fn add(&self, link: Link) -> Result<(), Refusal> {
        let mut links = self.0.lock();
        links.retain(|link| link.until > Instant::now());
        if links.iter().filter(|other| other.by == link.by).count() >= LINKS_MAX {
            return Err(Refusal::limit(format!("too many unused sign-in links: the limit is {LINKS_MAX} links")));
        }
        links.push(link);
        Ok(())
    }

    /// Consumes the link with this code, if it has not expired.
    fn take(&self, code: &str) -> Option<Link> {
        let hash = blake3::hash(code.trim().as_bytes());
        let mut links = self.0.lock();
        let place = links.iter().position(|link| link.hash == hash && link.until > Instant::now())?;
        Some(links.swap_remove(place))
    }
}

/// `POST /v1/links`
pub(crate) async fn create_link(
    State(state): State<ApiState>,
    Body(asked): Body<NewLink>,
) -> Result<(Extension<Subject>, Json<MadeLink>), ApiError> {
    let token: Bearer = asked.token.expose().parse().map_err(Refusal::invalid)?;
    // The view of a token with a scope has no tokens, not even its own.
    let (id, known) = match state.access.token.as_ref().filter(|held| held.id == token.id()) {
        Some(held) => (held.id.clone(), held.token.clone()),
        None => known(&state.node.view(), &token, clock::now()).map_err(Refusal::invalid)?,
    };
    let code = HEXLOWER.encode(&random::<16>()?);
    let until = Instant::now() + GOOD_FOR;
    let (hash, by) = (blake3::hash(code.as_bytes()), state.access.who.clone());
    state.feature::<Links>().add(Link { hash, by, token, is_temporary: asked.temporary, until })?;
    let subject = Subject(Some(format!("{id} for {}", known.holder)));
    Ok((Extension(subject), Json(MadeLink { code, url: state.page.clone(), good_for_seconds: GOOD_FOR.as_secs() })))
}

/// `POST /v1/session`: requires only a valid link or token
pub(crate) async fn sign_in(
    State(state): State<ApiState>,
    headers: HeaderMap,
    Body(asked): Body<NewSession>,
) -> Result<Response, ApiError> {
    if is_from_another_site(&headers) {
        return Err(Refusal::not_allowed("cross-site requests are not allowed").into());
    }
    let (token, temporary) = match (&asked.code, &asked.token) {
        (Some(code), None) => match state.feature::<Links>().take(code) {
            Some(link) => (link.token, link.is_temporary),
            None => {
                let refusal =
                    Refusal::new(RefusalCode::NoToken, "this link was already used, or is more than a minute old");
                return Err(refusal.hint("`narun ui` creates a new one").into());
            }
        },
        (None, Some(token)) => (token.expose().parse().map_err(refused)?, false),
        _ => return Err(Refusal::invalid("expected either the `code` of a link or a `token`").into()),
    };
    let now = clock::now();
    let (id, known) = known(&state.node.view(), &token, now).map_err(refused)?;
    let key = random::<32>()?;
    let cookie = HEXLOWER.encode(&joined(&token.secret, &key));
    let age = known.expires.0.saturating_sub(now.0) / 1_000;
    // Browsers do not send a `Secure` cookie over plain HTTP.
    let is_secure = headers.get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
    let secure = if is_secure { "; Secure" } else { "" };
    let name = cookie_name(token.cluster);
    // Without a `Path`, the cookie is sent only to the API, under whatever prefix a proxy serves it.
    let cookie = format!("{name}={cookie}; HttpOnly; SameSite=Strict; Max-Age={age}{secure}");
    let made = MadeSession {
        key: Hidden::new(HEXLOWER.encode(&key)),
        temporary,
        session: session_of(&known.holder, Some((&id, &known))),
    };
    Ok(([(SET_COOKIE, cookie), (CACHE_CONTROL, "no-store".to_owned())], Json(made)).into_response())
}

fn refused(why: impl std::fmt::Display) -> Refusal {
    Refusal::new(RefusalCode::NoToken, why)
}

/// `GET /v1/session`: the caller's identity and rights
pub(crate) async fn show(State(state): State<ApiState>) -> Json<Session> {
    Json(session_of(&state.access.who, state.access.token.as_ref().map(|held| (held.id.as_str(), &held.token))))
}

/// `DELETE /v1/session`
pub(crate) async fn sign_out(
    State(state): State<ApiState>,
    Params(asked): Params<EndOfSession>,
) -> Result<Response, ApiError> {
    let revoked = state.access.token.as_ref().filter(|_| asked.revoke).map(|held| held.id.clone());
    if let Some(id) = &revoked {
        state.node.revoke_token(id.clone()).await?;
    }
    let name = cookie_name(state.node.view().me.cluster);
    let cookie = format!("{name}=; HttpOnly; SameSite=Strict; Max-Age=0");
    Ok((StatusCode::NO_CONTENT, [(SET_COOKIE, cookie)], Extension(Subject(revoked))).into_response())
}

fn session_of(who: &str, known: Option<(&str, &Token)>) -> Session {
    let token = known.map(|(_, token)| token);
    let grant = token.map_or_else(|| Grant::of(Right::Admin), Token::grant);
    let actions = Action::ALL.iter().filter(|action| grant.permits(**action));
    Session {
        actions: actions.map(|action| action.word().to_owned()).collect(),
        scope: grant.scope.iter().cloned().collect(),
        id: known.map(|(id, _)| id.to_owned()),
        holder: token.map_or_else(|| who.to_owned(), |token| token.holder.clone()),
        role: token.map_or("admin", |token| token.right.word()).to_owned(),
        run_as: token.map(|token| token.run_as.iter().cloned().collect()).unwrap_or_default(),
        expires: token.map(|token| token.expires.to_string()),
    }
}

fn random<const LEN: usize>() -> Result<[u8; LEN], Refusal> {
    let mut bytes = [0; LEN];
    getrandom::fill(&mut bytes)
        .map_err(|error| Refusal::unavailable(format!("cannot generate random bytes: {error}")))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use crate::access::credentials::{KEY_HEADER, KEY_PROTOCOL, bearer_of};
    use axum::http::HeaderValue;
    use narun_core::ids::ClusterId;

    use super::*;

    const CLUSTER: ClusterId = ClusterId([0xab; 32]);

    fn headers(pairs: &[(&'static str, String)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), HeaderValue::try_from(value).unwrap())).collect()
    }

    #[test]
    fn both_halves_of_a_session_are_needed() {
        let (secret, key) = ([7; 32], [9; 32]);
        let name = cookie_name(CLUSTER);
        let cookie = ("cookie", format!("other=1; {name}={}", HEXLOWER.encode(&joined(&secret, &key))));
        let half = HEXLOWER.encode(&key);
        let bearer =
            |pairs: &[(&'static str, String)]| bearer_of(&headers(pairs), None, CLUSTER).map(|found| found.secret);
        assert_eq!(bearer(&[cookie.clone(), (KEY_HEADER, half.clone())]), Some(secret));
        let protocols = ("sec-websocket-protocol", format!("narun, {KEY_PROTOCOL}{half}"));
        assert_eq!(bearer(&[cookie.clone(), protocols]), Some(secret));
        assert_eq!(bearer(std::slice::from_ref(&cookie)), None);
        assert_eq!(bearer(&[(KEY_HEADER, half.clone())]), None);
        let foreign = ("sec-fetch-site", "cross-site".to_owned());
        assert_eq!(bearer(&[cookie.clone(), (KEY_HEADER, half.clone()), foreign]), None);
        let other = bearer_of(&headers(&[cookie, (KEY_HEADER, half)]), None, ClusterId([1; 32]));
        assert_eq!(other, None, "another cluster's cookie");
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_is_good_once_and_for_a_minute() {
        let links = Links::default();
        let link = |code: &str| Link {
            hash: blake3::hash(code.as_bytes()),
            by: "rita".to_owned(),
            token: Bearer { cluster: CLUSTER, secret: [1; 32] },
            is_temporary: true,
            until: Instant::now() + GOOD_FOR,
        };
        links.add(link("a")).unwrap();
        assert!(links.take("b").is_none());
        assert!(links.take("a\n").is_some(), "it may be typed");
        assert!(links.take("a").is_none(), "it was used");
        links.add(link("c")).unwrap();
        tokio::time::advance(GOOD_FOR).await;
        assert!(links.take("c").is_none(), "it is too old");
        for number in 0..LINKS_MAX {
            links.add(link(&number.to_string())).unwrap();
        }
        assert!(links.add(link("d")).unwrap_err().message.contains("100 links"));
        links.add(Link { by: "root".to_owned(), ..link("e") }).expect("each caller has its own limit");
    }
}
