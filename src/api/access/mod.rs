//! Authorization of API requests, and the audit log. Wiring around `crdt::access`.
//!
//! A caller that is admitted to the local socket ([`peer`](crate::server::peer)) has all rights. A remote caller has
//! the rights of its token.

pub(crate) mod audit;
pub mod identity;
pub mod sign_in;
pub(crate) mod tokens;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::extract::connect_info::ConnectInfo;
use axum::extract::{MatchedPath, Request, State};
use axum::http::header::{AUTHORIZATION, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tokio::sync::mpsc;
use tokio::time::Instant;

use narun_core::confinement::{Confinement, Limits, Network};
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::time::Wall;
use narun_crdt::access::{Bearer, Right, Token};
use narun_engine::input::{NewAuditEntry, Request as Desired};
use narun_engine::view::View;
use narun_node::clock::SystemClock;
use narun_node::handle::NodeHandle;
use narun_node::shells::Clock;
use narun_spec::{ServiceSpec, unescaped};

use crate::server::error::ApiError;
use crate::server::idempotency::Repeats;
use crate::server::peer::{Caller, Origin};
use crate::server::routes::{Rule, Rules};
use sign_in::bearer_of;

/// Invalid tokens that one address may send per minute before it is rate-limited.
const FAILURES_MAX: u32 = 20;
const FAILURES_WITHIN: Duration = Duration::from_secs(60);

/// Maximum number of addresses with a failure count. Beyond it, all counts are reset.
const ADDRESSES_MAX: usize = 10_000;

/// Maximum number of audit entries queued for gossip. Further entries are dropped.
const AUDIT_WAITING_MAX: usize = 4_096;

/// Size of a batch of audit entries, and the pause between batches. Every member receives every entry.
const AUDIT_AT_ONCE: usize = 16;
const AUDIT_PAUSE: Duration = Duration::from_millis(100);

/// Suffix of the holder's name in a token that was issued for a browser session.
pub const PAGE_SUFFIX: &str = " (page)";

/// The route that exchanges a token for a session.
pub(crate) const SIGN_IN: &str = "sign-in";

/// The webhook route, through which other programs start workflows.
pub(crate) const HOOK: &str = "begin-workflow";

/// The caller's identity and rights.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    /// Display name: a local user, or the holder of a token.
    pub(crate) who: String,
    /// The caller's address; `None` on the local socket.
    from: Option<IpAddr>,
    /// `None` for local users, who have all rights.
    pub(crate) token: Option<Arc<Token>>,
    pub(crate) token_id: Option<String>,
}

impl Access {
    /// The token's holder; empty for local users.
    pub(crate) fn holder(&self) -> String {
        self.token.as_ref().map(|token| token.holder.clone()).unwrap_or_default()
    }

    /// The user behind the request. A browser session counts as the token that it was created from.
    pub(crate) fn person(&self) -> String {
        match &self.token {
            Some(token) => token.holder.trim_end_matches(PAGE_SUFFIX).to_owned(),
            None => self.who.clone(),
        }
    }

    /// Builds an audit entry for this caller.
    pub(crate) fn audit_entry(&self, action: &str, subject: &str) -> NewAuditEntry {
        let from = self.from.map(|address| address.to_string()).unwrap_or_default();
        NewAuditEntry { who: self.who.clone(), from, action: action.to_owned(), subject: subject.to_owned() }
    }

    /// The user that the caller may run programs as, if the token allows exactly one.
    pub(crate) fn only_user(&self) -> Option<String> {
        let users = &self.token.as_ref()?.run_as;
        users.first().filter(|_| users.len() == 1).cloned()
    }

    /// Checks that the caller may run a program with this specification.
    pub(crate) fn may_run(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        let Some(token) = self.token.as_ref().filter(|token| token.right != Right::Admin) else { return Ok(()) };
        let ServiceSpec {
            confinement,
            // What the program is and receives. Any token that may deploy may choose these.
            name: _,
            tag: _,
            command: _,
            directory: _,
            args: _,
            pre_deploy: _,
            pre_start: _,
            env: _,
            mounts: _,
            on_change: _,
            reload: _,
            volumes: _,
            ports: _,
            sockets: _,
            metrics: _,
            shows_secrets: _,
            // Where and when the program runs, and how it is supervised.
            placement: _,
            constraints: _,
            singleton: _,
            supervision: _,
            health: _,
            updates: _,
            mode: _,
        } = spec;
        let Confinement {
            user,
            capabilities,
            limits,
            network,
            // These grant nothing beyond the permissions of the program's user.
            namespaces: _,
            landlock: _,
            best_effort: _,
            require_strict: _,
            reach: _,
        } = confinement;
        let Limits {
            cgroup_parent,
            // Any token that may deploy may size its programs.
            memory_low: _,
            memory_max: _,
            cpu_millicores: _,
            pids_max: _,
            open_files: _,
            disk_max: _,
        } = limits;
        self.may_run_as(user.as_deref())?;
        let fields = [
            ("capabilities", capabilities.is_some()),
            ("cgroupParent", cgroup_parent.is_some()),
            ("networkNamespacePath", matches!(network, Network::Join(_))),
        ];
        match fields.into_iter().find(|(_, is_set)| *is_set) {
            Some((field, _)) => Err(not_allowed(format!(
                "`{field}` requires the role `admin`, but this token has `{}`",
                token.right.word()
            ))),
            None => Ok(()),
        }
    }

    /// Checks that the caller may run programs as `user`. `None` means narun's own user.
    pub(crate) fn may_run_as(&self, user: Option<&str>) -> Result<(), Refusal> {
        let Some(token) = self.token.as_ref().filter(|token| token.right != Right::Admin) else { return Ok(()) };
        if user.is_some_and(|user| token.run_as.contains(user)) {
            return Ok(());
        }
        let text = match user {
            Some(user) => format!("this token does not allow running programs as `{user}`"),
            None => "without `user`, a program runs as narun's own user, which this token does not allow".to_owned(),
        };
        let allowed: Vec<String> = token.run_as.iter().map(|user| format!("`{user}`")).collect();
        Err(not_allowed(text).hint(match allowed.is_empty() {
            true => "`narun token create --role operate --run-as USER` creates a token that allows it".to_owned(),
            false => {
                format!("the token allows {}: set `user` in the specification, or pass `--user`", allowed.join(", "))
            }
        }))
    }
}

fn not_allowed(text: String) -> Refusal {
    Refusal::new(RefusalCode::NotAllowed, text)
}

/// Response extension that names the changed object if the path does not. `None` means that nothing changed.
#[derive(Clone, Debug)]
pub(crate) struct Subject(pub(crate) Option<String>);

/// State of the authorization middleware.
#[derive(Clone)]
pub(crate) struct Gate {
    pub(crate) rules: Arc<Rules>,
    pub(crate) node: NodeHandle,
    pub(crate) audit_entries: AuditQueue,
    pub(crate) failures: Arc<Failures>,
    pub(crate) repeats: Arc<Repeats>,
}

/// Middleware that rejects unauthorized requests and audits changes.
pub(crate) async fn guard(
    State(gate): State<Gate>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    mut request: Request,
    next: Next,
) -> Response {
    let path = request.extensions().get::<MatchedPath>().cloned();
    let method = if *request.method() == Method::HEAD { Method::GET } else { request.method().clone() };
    let rule = path.as_ref().and_then(|path| gate.rules.get(&(method.as_str(), path.as_str())).copied());
    let access = match gate.access(&caller, &request, rule) {
        Ok(access) => access,
        Err(refused) => return refused.into_response(),
    };
    let named = path.map(|path| named_in(path.as_str(), request.uri().path())).unwrap_or_default();
    request.extensions_mut().insert(access.clone());
    let name = rule.map(|rule| rule.name).unwrap_or_default();
    let (response, is_repeated) = gate.repeats.once(&access.who, name, request, next).await;
    if is_repeated {
        return response;
    }
    if response.status() == StatusCode::UNAUTHORIZED
        && let Some(from) = access.from
    {
        gate.failures.count(from);
    }
    let is_done = response.status().is_success() || response.status() == StatusCode::SWITCHING_PROTOCOLS;
    if let Some(rule) = rule.filter(|rule| rule.is_noted && is_done) {
        let subject = response.extensions().get::<Subject>().map_or(Some(named), |subject| subject.0.clone());
        subject.into_iter().for_each(|subject| gate.audit_entries.note(access.audit_entry(rule.name, &subject)));
    }
    response
}

/// Returns the values of the path parameters, such as `{name}`.
fn named_in(pattern: &str, path: &str) -> String {
    let pairs = pattern.split('/').zip(path.split('/')).filter(|(pattern, _)| pattern.starts_with('{'));
    let names: Vec<String> = pairs.map(|(_, name)| unescaped(name)).collect();
    names.join(" ")
}

/// A rejected request.
struct Refused(Refusal, StatusCode);

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        let Self(refusal, status) = self;
        let mut response = ApiError::from(refusal).into_response();
        *response.status_mut() = status;
        match status {
            StatusCode::UNAUTHORIZED => {
                response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            }
            StatusCode::TOO_MANY_REQUESTS => {
                response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(FAILURES_WITHIN.as_secs()));
            }
            _ => {}
        }
        response
    }
}

fn too_many() -> Refused {
    let refusal = Refusal::new(RefusalCode::Limit, "too many invalid tokens from this address");
    Refused(refusal, StatusCode::TOO_MANY_REQUESTS)
}

impl Gate {
    fn access(&self, caller: &Caller, request: &Request, rule: Option<Rule>) -> Result<Access, Refused> {
        let connection = match &caller.origin {
            Origin::Host(user) => {
                return match &caller.verdict {
                    Ok(()) => Ok(Access { who: user.clone(), from: None, token: None, token_id: None }),
                    Err(refusal) => {
                        tracing::warn!(reason = %refusal, "api caller refused");
                        Err(Refused(refusal.clone(), StatusCode::FORBIDDEN))
                    }
                };
            }
            Origin::Elsewhere(connection) => connection,
        };
        let from = Some(connection.address);
        // Signing in requires no prior authentication, but failed attempts are rate-limited.
        if rule.is_some_and(|rule| rule.name == SIGN_IN) && self.failures.has_many(connection.address) {
            return Err(too_many());
        }
        if rule.is_some_and(|rule| rule.right.is_none()) {
            return Ok(Access { who: "anybody".to_owned(), from, token: None, token_id: None });
        }
        let needed = rule.and_then(|rule| rule.right).unwrap_or(Right::Read);
        let (view, now) = (self.node.view(), SystemClock.now().wall);
        let told = request.headers().get(AUTHORIZATION).map(|value| value.to_str().unwrap_or_default());
        // Most webhook senders can be configured with a URL, but not with a header.
        let query = rule.filter(|rule| rule.name == HOOK).and_then(|_| request.uri().query());
        let told = told.or_else(|| query?.split('&').find_map(|pair| pair.strip_prefix("token=")));
        let token = match told {
            Some(told) => token_of(&view, told, now).map_err(Some),
            None => match bearer_of(request.headers(), view.me.cluster) {
                Some(bearer) => known(&view, &bearer, now).map_err(Some),
                None => Err(None),
            },
        };
        let (id, token) = token.map_err(|wrong| self.unknown(from, wrong))?;
        connection.prove();
        if !token.right.covers(needed) {
            let text = format!(
                "this request requires the role `{}`, but the token of `{}` has `{}`",
                needed.word(),
                token.holder,
                token.right.word()
            );
            return Err(Refused(
                not_allowed(text).hint("`narun token create --role` creates a token with another role"),
                StatusCode::FORBIDDEN,
            ));
        }
        let who = format!("{} (token {id})", token.holder);
        Ok(Access { who, from, token: Some(Arc::new(token)), token_id: Some(id) })
    }

    /// Rejects a caller without a valid token.
    fn unknown(&self, from: Option<IpAddr>, wrong: Option<String>) -> Refused {
        let Some(wrong) = wrong else {
            let refusal = Refusal::new(RefusalCode::NoToken, "this request requires a token");
            let hint = "send it as `Authorization: Bearer TOKEN`; `narun token create` creates one on any node";
            return Refused(refusal.hint(hint), StatusCode::UNAUTHORIZED);
        };
        let is_new = from.is_none_or(|address| self.failures.count(address) <= FAILURES_MAX);
        if !is_new {
            return too_many();
        }
        tracing::warn!(from = from.map(|from| from.to_string()), reason = wrong, "api caller refused");
        let refusal = Refusal::new(RefusalCode::NoToken, wrong);
        Refused(refusal.hint("`narun token list` shows the valid tokens"), StatusCode::UNAUTHORIZED)
    }
}

/// Validates the token in an `Authorization` header, and returns it with its ID.
fn token_of(view: &View, told: &str, now: Wall) -> Result<(String, Token), String> {
    // Prometheus 2.42 omits the scheme in service discovery requests.
    let (scheme, text) = told.trim().split_once(' ').unwrap_or(("bearer", told));
    if !scheme.eq_ignore_ascii_case("bearer") {
        return Err("the `Authorization` header must be `Bearer TOKEN`".to_owned());
    }
    let bearer: Bearer = text.parse().map_err(|error: narun_crdt::access::TokenError| error.to_string())?;
    known(view, &bearer, now)
}

/// Looks up a bearer token in the catalog and checks that it is valid.
pub(crate) fn known(view: &View, bearer: &Bearer, now: Wall) -> Result<(String, Token), String> {
    if bearer.cluster != view.me.cluster {
        return Err("this token is for another cluster".to_owned());
    }
    let id = bearer.id();
    let known = view.tokens.binary_search_by(|known| known.id.cmp(&id)).ok().map(|place| &view.tokens[place].token);
    // `blake3::Hash` compares in constant time.
    let known = known.filter(|known| blake3::Hash::from_bytes(known.hash) == blake3::Hash::from_bytes(bearer.hash()));
    match known {
        None => Err(format!("the token `{id}` was revoked, or is not known on this node yet")),
        Some(known) if known.expires <= now => Err(format!("the token `{id}` expired at {}", known.expires)),
        Some(known) => Ok((id, known.clone())),
    }
}

/// Counts of invalid tokens by source address.
#[derive(Debug, Default)]
pub(crate) struct Failures(Mutex<BTreeMap<IpAddr, (Instant, u32)>>);

impl Failures {
    /// Whether an address has reached the failure limit.
    fn has_many(&self, address: IpAddr) -> bool {
        let counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        counts.get(&address).is_some_and(|(since, count)| *count >= FAILURES_MAX && since.elapsed() < FAILURES_WITHIN)
    }

    /// Records a failure and returns the count for the current window.
    fn count(&self, address: IpAddr) -> u32 {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if counts.len() >= ADDRESSES_MAX {
            counts.clear();
        }
        let now = Instant::now();
        let (since, count) = counts.entry(address).or_insert((now, 0));
        if since.elapsed() >= FAILURES_WITHIN {
            (*since, *count) = (now, 0);
        }
        *count += 1;
        *count
    }
}

/// Queue of audit entries to be gossiped.
#[derive(Clone, Debug)]
pub struct AuditQueue(mpsc::Sender<NewAuditEntry>);

impl AuditQueue {
    /// Spawns a task that gossips entries to all members until the last clone is dropped.
    pub fn start(node: NodeHandle) -> Self {
        let (sender, mut waiting) = mpsc::channel::<NewAuditEntry>(AUDIT_WAITING_MAX);
        tokio::spawn(async move {
            let mut some = Vec::new();
            while waiting.recv_many(&mut some, AUDIT_AT_ONCE).await > 0 {
                for audit_entry in some.drain(..) {
                    if let Err(refusal) = node.request(Desired::RecordAudit(Box::new(audit_entry.clone()))).await {
                        tracing::warn!(?audit_entry, %refusal, "cannot record an audit entry");
                    }
                }
                tokio::time::sleep(AUDIT_PAUSE).await;
            }
        });
        Self(sender)
    }

    /// Discards all entries.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn nowhere() -> Self {
        Self(mpsc::channel(1).0)
    }

    pub(crate) fn note(&self, audit_entry: NewAuditEntry) {
        if let Err(mpsc::error::TrySendError::Full(audit_entry)) = self.0.try_send(audit_entry) {
            tracing::warn!(?audit_entry, "too many changes at once: audit entry dropped");
        }
    }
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

    #[test]
    fn failures_are_counted_by_address() {
        let failures = Failures::default();
        let [one, other] = [[10, 0, 0, 1], [10, 0, 0, 2]].map(IpAddr::from);
        assert_eq!((failures.count(one), failures.count(one), failures.count(other)), (1, 2, 1));
    }
}
