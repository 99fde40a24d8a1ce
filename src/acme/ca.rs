//! The requests to a CA (RFC 8555, RFC 9773). Shell.

use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use hyper::StatusCode;
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error, ExternalAccountKey,
    Identifier, NewAccount, NewOrder, OrderStatus, Problem, RevocationRequest,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use zeroize::Zeroizing;

use narun_core::backoff::doubled;
use narun_core::secret_value::SecretValue;
use narun_crdt::certificate::task::{Outcome, TaskError, covers};
use narun_crdt::certificate::{Cause, Challenge, Method, Order, Settings};

use crate::http::{Connections, Http, check_url};
use crate::pem::{self, Bundle};
use crate::{failure, now, wall};

/// The first and the longest interval between requests for the state of an order, unless the CA names one.
const POLL_FIRST: Duration = Duration::from_millis(250);
const POLL_LONGEST: Duration = Duration::from_secs(5);

/// If the CA asks for a longer wait than this, the task ends and the engine resumes the order afterwards.
const POLL_WAIT_MAX: Duration = Duration::from_secs(30);

/// Creates an account, and returns its credentials.
pub(crate) async fn register(
    connections: &Connections,
    settings: &Settings,
    key: Option<SecretValue>,
) -> Result<SecretValue, TaskError> {
    let http = connect(connections, settings).await?;
    let external = match settings.external_account.as_ref().zip(key) {
        Some((external, key)) => {
            let text = format!("the secret `{}` is not a key in base64url", external.secret);
            let key = mac_key(key.expose()).ok_or_else(|| failure(Cause::Registration, text))?;
            Some(ExternalAccountKey::new(external.id.clone(), &key))
        }
        None => None,
    };
    let contact = contact(settings);
    let contact = contact.as_deref();
    let new = NewAccount { contact: contact.as_slice(), terms_of_service_agreed: true, only_return_existing: false };
    let builder = Account::builder_with_http(Box::new(http.clone()));
    let (_, credentials) =
        builder.create(&new, settings.directory().to_owned(), external.as_ref()).await.map_err(|error| {
            let error = explained(&http, &error);
            let cause = if error.cause == Cause::Unavailable { error.cause } else { Cause::Registration };
            TaskError { cause, message: format!("cannot create an account: {}", error.message), ..error }
        })?;
    serde_json::to_vec(&credentials).map(SecretValue::new).map_err(|error| failure(Cause::Registration, error))
}

/// Decodes a MAC key. CAs show them in either alphabet, with or without padding.
fn mac_key(text: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let digits = text.iter().filter(|byte| byte.is_ascii_graphic() && **byte != b'=').map(|byte| match byte {
        b'+' => b'-',
        b'/' => b'_',
        other => *other,
    });
    BASE64URL_NOPAD.decode(&Zeroizing::new(digits.collect::<Vec<u8>>())).ok().map(Zeroizing::new)
}

fn contact(settings: &Settings) -> Option<String> {
    settings.email.as_ref().map(|email| format!("mailto:{email}"))
}

async fn connect(connections: &Connections, settings: &Settings) -> Result<Http, TaskError> {
    let unavailable = |message| failure(Cause::Unavailable, message);
    // The library panics on a URL that it cannot parse.
    let uri = settings.directory().parse().map_err(|error| unavailable(format!("invalid directory: {error}")))?;
    check_url(&uri, false).map_err(|error| unavailable(error.to_string()))?;
    Http::new(connections, settings).await.map_err(|error| unavailable(error.to_string()))
}

/// An account whose CA has returned its directory.
pub(crate) struct Session {
    settings: Settings,
    http: Http,
    account: Account,
}

impl Session {
    pub(crate) async fn open(
        connections: &Connections,
        settings: Settings,
        credentials: &SecretValue,
    ) -> Result<Self, TaskError> {
        let http = connect(connections, &settings).await?;
        let credentials = serde_json::from_slice(credentials.expose());
        let credentials = credentials.map_err(|_| failure(Cause::UnknownAccount, "the account's key is corrupt"))?;
        let account = Account::builder_with_http(Box::new(http.clone())).from_credentials(credentials).await;
        let account = account.map_err(|error| TaskError { cause: Cause::Unavailable, ..explained(&http, &error) })?;
        Ok(Self { settings, http, account })
    }

    pub(crate) async fn place(&self, host: &str, method: Method, replaces: Option<&str>) -> Result<Outcome, TaskError> {
        // The address may have changed since the account was created. That must not delay a certificate.
        let contact = contact(&self.settings);
        let updated = self.account.update_contacts(contact.as_deref().as_slice()).await;
        if let Err(error) = &updated {
            tracing::debug!(%error, "cannot update the contact address of the ACME account");
        }
        // A CA may also refuse a single order as unauthorized, but only a closed account cannot be updated either.
        let is_closed = updated.as_ref().is_err_and(is_unauthorized);
        let failed = |error: Error| match explained(&self.http, &error) {
            explained if is_closed && is_unauthorized(&error) => {
                TaskError { cause: Cause::UnknownAccount, ..explained }
            }
            explained => explained,
        };
        let identifiers = [Identifier::Dns(host.to_owned())];
        let new = || match &self.settings.profile {
            Some(profile) => NewOrder::new(&identifiers).profile(profile),
            None => NewOrder::new(&identifiers),
        };
        let replacing = match replaces.and_then(identifier) {
            Some(old) => Some(self.account.new_order(&new().replaces(old)).await.map_err(failed)),
            None => None,
        };
        let mut order = match replacing {
            // The CA has no renewal information, or an earlier order has already replaced the certificate.
            None | Some(Err(TaskError { cause: Cause::Rejected, .. })) => {
                self.account.new_order(&new()).await.map_err(failed)?
            }
            Some(order) => order?,
        };
        let url = order.url().to_owned();
        let mut authorizations = order.authorizations();
        let authorization = authorizations.next().await.transpose().map_err(failed)?;
        let Some(authorization) = authorization.filter(|it| it.status != AuthorizationStatus::Valid) else {
            return Ok(Outcome::Placed { url, challenge: None });
        };
        let challenge = [method, method.other()].into_iter().find_map(|method| {
            let offered = authorization.challenges.iter().find(|offered| offered.r#type == type_of(method))?;
            let key_authorization = format!("{}.{}", offered.token, self.account.key_thumbprint());
            Some(Challenge { method, key_authorization })
        });
        match challenge {
            Some(_) => Ok(Outcome::Placed { url, challenge }),
            None => Err(failure(Cause::Rejected, "the CA offers neither an http-01 nor a tls-alpn-01 challenge")),
        }
    }

    /// Continues from the state that the CA reports, because another node may have done any part of the work.
    pub(crate) async fn complete(&self, host: &str, placed: Order, key: &SecretValue) -> Result<Outcome, TaskError> {
        let failed = |error: Error| explained(&self.http, &error);
        let mut order = self.account.order(placed.url).await.map_err(failed)?;
        if let Some(challenge) = placed.challenge.filter(|_| order.state().status == OrderStatus::Pending) {
            start_challenge(&mut order, challenge.method).await.map_err(failed)?;
        }
        let mut interval = POLL_FIRST;
        loop {
            match order.state().status {
                OrderStatus::Ready => order.finalize_csr(&signing_request(host, key)?).await.map_err(failed)?,
                OrderStatus::Valid => break,
                OrderStatus::Invalid => return Err(why_invalid(&mut order).await.unwrap_or_else(failed)),
                OrderStatus::Pending | OrderStatus::Processing => {}
            }
            let asked = self.http.last().and_then(|last| last.retry_after);
            if asked.is_some_and(|wait| wait > POLL_WAIT_MAX) {
                let error = failure(Cause::RateLimited, "the CA is still processing the order");
                return Err(TaskError { retry_after: asked, ..error });
            }
            tokio::time::sleep(asked.unwrap_or_default().max(interval)).await;
            interval = doubled(interval, 1, POLL_LONGEST);
            order.refresh().await.map_err(failed)?;
        }
        issued(host, &order.certificate().await.map_err(failed)?.unwrap_or_default(), key)
    }

    pub(crate) async fn revoke(&self, chain: &str) -> Result<Outcome, TaskError> {
        let certificates = pem::certificates(chain.as_bytes()).map_err(|error| failure(Cause::Rejected, error))?;
        let certificate = certificates.first().ok_or_else(|| failure(Cause::Rejected, "the chain is empty"))?;
        self.ended("revoke a certificate", self.account.revoke(&RevocationRequest { certificate, reason: None }).await)
    }

    pub(crate) async fn deactivate(&self) -> Result<Outcome, TaskError> {
        self.ended("close the previous ACME account", self.account.clone().deactivate().await)
    }

    fn ended(&self, what: &str, result: Result<(), Error>) -> Result<Outcome, TaskError> {
        let error = result.err().map(|error| explained(&self.http, &error));
        match &error {
            Some(error) => tracing::warn!(error = error.message, "cannot {what}"),
            None => tracing::info!("the CA has agreed to {what}"),
        }
        error.map_or(Ok(Outcome::Ended), Err)
    }

    pub(crate) async fn window(&self, chain: &str) -> Result<Outcome, TaskError> {
        let none = Outcome::Window { window: None, wait: None };
        let Some(certificate) = identifier(chain) else { return Ok(none) };
        match self.account.renewal_info(&certificate).await {
            Ok((info, wait)) => {
                let suggested = info.suggested_window;
                let window = (wall(suggested.start.unix_timestamp()), wall(suggested.end.unix_timestamp()));
                Ok(Outcome::Window { window: Some(window).filter(|(start, end)| start < end), wait: Some(wait) })
            }
            Err(Error::Unsupported(_)) => Ok(none),
            Err(error) => Err(explained(&self.http, &error)),
        }
    }
}

fn type_of(method: Method) -> ChallengeType {
    match method {
        Method::Http01 => ChallengeType::Http01,
        Method::TlsAlpn01 => ChallengeType::TlsAlpn01,
    }
}

fn identifier(chain: &str) -> Option<CertificateIdentifier<'static>> {
    CertificateIdentifier::try_from(pem::certificates(chain.as_bytes()).ok()?.first()?).ok()
}

/// Asks the CA to validate the challenge, unless it has already started.
async fn start_challenge(order: &mut instant_acme::Order, method: Method) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    let Some(mut authorization) = authorizations.next().await.transpose()? else { return Ok(()) };
    let is_pending = authorization.status == AuthorizationStatus::Pending;
    let challenge = authorization.challenge(type_of(method));
    match challenge.filter(|challenge| is_pending && challenge.status == ChallengeStatus::Pending) {
        Some(mut challenge) => match challenge.set_ready().await {
            // A CA that validates at once returns the failed challenge. The order shows the same error.
            Err(Error::Api(problem)) if is_about_validation(&problem) => Ok(()),
            result => result,
        },
        None => Ok(()),
    }
}

async fn why_invalid(order: &mut instant_acme::Order) -> Result<TaskError, Error> {
    let of_order = order.state().error.as_ref().map(message_of);
    let mut authorizations = order.authorizations();
    let authorization = authorizations.next().await.transpose()?;
    let of_challenge = authorization.iter().flat_map(|it| &it.challenges).find_map(|challenge| {
        let method = [Method::Http01, Method::TlsAlpn01].into_iter().find(|it| type_of(*it) == challenge.r#type)?;
        Some(failure(Cause::Validation, format!("{}: {}", method.word(), message_of(challenge.error.as_ref()?))))
    });
    let other = || failure(Cause::Rejected, of_order.as_deref().unwrap_or("the order is invalid or has expired"));
    Ok(of_challenge.unwrap_or_else(other))
}

fn signing_request(host: &str, key: &SecretValue) -> Result<Vec<u8>, TaskError> {
    let create = || {
        let mut params = CertificateParams::new([host.to_owned()])?;
        params.distinguished_name = DistinguishedName::new();
        let key = KeyPair::from_pem(&String::from_utf8_lossy(key.expose()))?;
        Ok::<_, rcgen::Error>(params.serialize_request(&key)?.der().to_vec())
    };
    create().map_err(|error| failure(Cause::Rejected, format!("cannot create a signing request: {error}")))
}

/// Checks a chain from the CA, so that it cannot replace a working certificate with a useless one.
fn issued(host: &str, chain: &str, key: &SecretValue) -> Result<Outcome, TaskError> {
    let useless = |why: String| failure(Cause::Rejected, format!("the CA has issued a useless certificate: {why}"));
    let both = Zeroizing::new([chain.as_bytes(), key.expose()].concat());
    let Bundle { chain, names, description, .. } = Bundle::read(&both).map_err(|error| useless(error.to_string()))?;
    if !covers(&names, host) {
        return Err(useless(format!("it is not valid for `{host}`")));
    }
    if description.not_after <= now() {
        return Err(useless(format!("it expired at {}, by this node's clock", description.not_after)));
    }
    Ok(Outcome::Issued { chain, description })
}

/// The error's type without the prefix of ACME.
fn kind(problem: &Problem) -> &str {
    problem.r#type.as_deref().and_then(|kind| kind.strip_prefix("urn:ietf:params:acme:error:")).unwrap_or_default()
}

fn is_unauthorized(error: &Error) -> bool {
    matches!(error, Error::Api(problem) if kind(problem) == "unauthorized")
}

fn is_about_validation(problem: &Problem) -> bool {
    matches!(kind(problem), "connection" | "dns" | "tls" | "incorrectResponse" | "rejectedIdentifier")
}

fn message_of(problem: &Problem) -> String {
    let details = problem.detail.iter().chain(problem.subproblems.iter().filter_map(|sub| sub.detail.as_ref()));
    let details = details.map(String::as_str).collect::<Vec<_>>().join("; ");
    match kind(problem) {
        "" => details,
        kind => format!("{details} ({kind})"),
    }
}

fn explained(http: &Http, error: &Error) -> TaskError {
    let last = http.last();
    let by_status = match last.map(|last| last.status) {
        Some(StatusCode::TOO_MANY_REQUESTS) => Cause::RateLimited,
        Some(status) if !status.is_server_error() => Cause::Rejected,
        _ => Cause::Unavailable,
    };
    let error = match (error, last) {
        (Error::Api(problem), _) => {
            let cause = match kind(problem) {
                "rateLimited" => Cause::RateLimited,
                "accountDoesNotExist" => Cause::UnknownAccount,
                // `orderNotReady`: the previous issuer has just finalized the order.
                "badNonce" | "serverInternal" | "orderNotReady" => Cause::Unavailable,
                _ => by_status,
            };
            failure(cause, message_of(problem))
        }
        (Error::Json(_), Some(last)) => {
            failure(by_status, format!("the server's response is not ACME (HTTP status {})", last.status))
        }
        (other, _) => failure(by_status, other),
    };
    TaskError { retry_after: last.and_then(|last| last.retry_after), is_unreachable: last.is_none(), ..error }
}
