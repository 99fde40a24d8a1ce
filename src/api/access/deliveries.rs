//! Admits the deliveries of webhooks by their signatures, and limits what unverified ones can take. A shell.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::HeaderMap;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use narun_core::ids::{SecretName, WorkflowName};
use narun_core::permanent;
use narun_core::refusal::{Refusal, RefusalCode};
use narun_core::secret_value::SecretValue;
use narun_core::shell_error::ShellError;
use narun_engine::view::SecretView;
use narun_spec::workflow::triggers::delivery::Forge;
use narun_sys::blocking;

use super::signature::Signature;
use crate::access::caller::Access;
use crate::access::gate::Gate;
use crate::secrets::export::value_of;
use crate::server::peer::{Caller, Origin};
use crate::state::ApiState;

/// Maximum size of a delivery, in bytes: GitHub's own limit.
const DELIVERY_LEN_MAX: usize = 25 << 20;

/// The bytes that all bodies may take together: two of the largest size, and many ordinary ones.
const ALL_LEN_MAX: usize = 64 << 20;

/// A body of up to this size does not count, so that large bodies cannot lock out ordinary deliveries. The limit on
/// connections bounds their sum.
const SMALL_LEN_MAX: usize = 64 << 10;

/// How long a body may take to arrive. Forges give up after ten seconds.
const ARRIVES_WITHIN: Duration = Duration::from_secs(30);

/// A shorter secret could be guessed, so an address with too many failures is refused even with a valid signature.
/// Longer secrets are always checked, because the forge may share its address with other clients of a proxy.
const UNGUESSABLE_LEN: usize = 24;

/// The owner of the runs of signed deliveries, and their name in the audit log.
const SENDER: &str = "webhook";

/// What the deliveries to one node share.
pub struct Deliveries {
    /// One permit for each byte of a body.
    space: Semaphore,
    /// Held while a large body is decoded, which takes several times its size.
    decoding: Arc<Semaphore>,
    /// The decrypted secrets of webhooks, so that unverified requests cause no work for the engine.
    secrets: Mutex<BTreeMap<SecretName, (Arc<SecretView>, SecretValue)>>,
}

impl Default for Deliveries {
    fn default() -> Self {
        Self { space: Semaphore::new(ALL_LEN_MAX), decoding: Arc::new(Semaphore::new(1)), secrets: Mutex::default() }
    }
}

impl Deliveries {
    /// Reads a body, or returns `None` if it is too large. Its space is reserved until the permits are dropped.
    pub(crate) async fn receive(&self, body: Body) -> Result<Option<(Vec<u8>, Vec<SemaphorePermit<'_>>)>, Refusal> {
        let mut permits = Vec::new();
        let reserve = |len: usize| {
            let busy = |_| Refusal::unavailable("too many large deliveries at once").hint("try again");
            permits.push(self.space.try_acquire_many(len as u32).map_err(busy)?);
            Ok(())
        };
        let body = tokio::time::timeout(ARRIVES_WITHIN, read(body, reserve)).await;
        let body = body.map_err(|_| Refusal::invalid("the request's body did not arrive in time"))??;
        Ok(body.map(|body| (body, permits)))
    }

    /// Works on a body of `len` bytes in a thread, and on one large body at a time.
    pub(crate) async fn decode<T: Send + 'static>(
        &self,
        len: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let turn = if len > SMALL_LEN_MAX { Some(self.decoding.clone().acquire_owned().await) } else { None };
        // The work continues if the sender disconnects.
        let work = move || {
            let _turn = turn;
            work()
        };
        Ok(blocking(work).await)
    }
}

/// The value of a header, if it is text.
pub(crate) fn header(headers: &HeaderMap, name: &str) -> Option<String> {
    std::str::from_utf8(headers.get(name)?.as_bytes()).ok().map(str::to_owned)
}

pub(super) fn is_from_forge(headers: &HeaderMap) -> bool {
    Forge::of(&|name| header(headers, name)).is_some()
}

impl Gate {
    /// Replaces `access`, which the request's token gives, if the request is signed and the workflow has a secret.
    /// The valid signature is added to the request's extensions.
    pub(super) async fn authenticate_delivery(
        &self,
        access: Result<Access, Refusal>,
        caller: &Caller,
        name: &str,
        request: &mut Request,
    ) -> Result<Access, Refusal> {
        let connection = match &caller.origin {
            Origin::Elsewhere(connection) => Some(connection),
            Origin::Host(_) if access.is_ok() => None,
            Origin::Host(_) | Origin::Step => return access,
        };
        let signatures = Signature::all(&|name| header(request.headers(), name));
        let view = self.state.node.view();
        let workflow = view.workflows.iter().find(|workflow| workflow.name.as_str() == name);
        let secret = workflow.and_then(|it| it.outline.as_ref()?.triggers.webhook.as_ref()?.secret.as_ref());
        let Some((workflow, secret)) = workflow.zip(secret).filter(|_| !signatures.is_empty()) else {
            let hint =
                "check the workflow's name, and sign the request with its `on.webhook.secret` or add `?token=TOKEN`";
            return access.map_err(|it| if it.code == RefusalCode::NoToken { it.hint(hint) } else { it });
        };
        let from = connection.map(|connection| connection.address);
        let count_failure = || from.map_or(Ok(()), |from| self.failures.count(from));
        let secret = secret_of(&self.state, &workflow.name, secret).await.or_else(|error| {
            count_failure()?;
            // The caller is not authenticated, so only the log names the secret.
            tracing::warn!(workflow = name, %error, "cannot verify a webhook's delivery");
            Err(Refusal::unavailable("this node cannot read the webhook's secret")
                .hint("the node's log has the reason"))
        })?;
        if secret.expose().len() < UNGUESSABLE_LEN {
            from.map_or(Ok(()), |from| self.failures.check(from))?;
        }
        let shared = &self.state.feature::<Deliveries>();
        let (body, _space) = shared.receive(std::mem::take(request.body_mut())).await?.ok_or_else(too_large)?;
        let verify =
            shared.decode(body.len(), move || (signatures.into_iter().find(|it| it.is_valid(&secret, &body)), body));
        let (Some(signature), body) = verify.await? else {
            count_failure()?;
            tracing::warn!(workflow = name, ?from, "a webhook's delivery has an invalid signature");
            return Err(Refusal::new(RefusalCode::NoToken, "invalid signature")
                .hint("give the webhook the value of the workflow's `on.webhook.secret`"));
        };
        connection.into_iter().for_each(|connection| connection.prove());
        *request.body_mut() = Body::from(body);
        request.extensions_mut().insert(signature);
        Ok(Access { who: SENDER.to_owned(), from, token: None })
    }
}

pub(crate) fn too_large() -> Refusal {
    Refusal::invalid(format!("the request is too large: the limit is {DELIVERY_LEN_MAX} bytes"))
}

/// Reads the body of a delivery, or returns `None` if it is too large. `reserve` must grant each growth of the buffer
/// beyond a small size, in bytes.
async fn read(
    mut body: Body,
    mut reserve: impl FnMut(usize) -> Result<(), Refusal>,
) -> Result<Option<Vec<u8>>, Refusal> {
    let (mut bytes, mut granted) = (Vec::new(), SMALL_LEN_MAX);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Refusal::invalid(format!("cannot read the request: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        let len = bytes.len() + data.len();
        if len > DELIVERY_LEN_MAX {
            return Ok(None);
        }
        if len > granted {
            let capacity = len.next_power_of_two().min(DELIVERY_LEN_MAX);
            reserve(capacity - granted)?;
            bytes.reserve_exact(capacity - bytes.len());
            granted = capacity;
        }
        bytes.extend_from_slice(&data);
    }
    Ok(Some(bytes))
}

/// The value of a secret that a workflow's webhook names. `state` must have all rights.
pub(crate) async fn secret_of(
    state: &ApiState,
    workflow: &WorkflowName,
    name: &SecretName,
) -> Result<SecretValue, ShellError> {
    let view = state.node.view();
    let secret = view.secrets.iter().find(|secret| secret.name == *name);
    let secret = secret.ok_or_else(|| permanent!("there is no secret `{name}`"))?;
    if !secret.services.is_empty() && !secret.services.contains(&workflow.to_service_name()) {
        return Err(permanent!("the secret `{name}` is restricted to other names than `{workflow}`"));
    }
    let unreadable = || permanent!("this node cannot decrypt the secret `{name}`");
    if !view.me.name.as_ref().is_some_and(|me| secret.readers.contains(me)) {
        return Err(unreadable());
    }
    let deliveries = state.feature::<Deliveries>();
    let cache = || deliveries.secrets.lock();
    let cached = cache().get(name).filter(|(known, _)| known == secret).map(|(_, value)| value.clone());
    if let Some(value) = cached {
        return Ok(value);
    }
    let value = value_of(state, name.clone()).await?.ok_or_else(unreadable)?;
    let mut cache = cache();
    cache.retain(|_, (known, _)| view.secrets.contains(known));
    cache.insert(name.clone(), (secret.clone(), value.clone()));
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_large_bodies_need_a_reservation() {
        let body = |len: usize| Body::from(vec![b' '; len]);
        let refuse = |_| Err(Refusal::invalid("busy"));
        assert!(
            read(body(SMALL_LEN_MAX), refuse).await.is_ok() && read(body(SMALL_LEN_MAX + 1), refuse).await.is_err()
        );
        let mut reserved = SMALL_LEN_MAX;
        let count = |len| {
            reserved += len;
            Ok(())
        };
        let largest = read(body(DELIVERY_LEN_MAX), count).await.unwrap().unwrap();
        assert_eq!(largest.capacity(), reserved);
        assert!(read(body(DELIVERY_LEN_MAX + 1), |_| Ok(())).await.unwrap().is_none());
    }
}
