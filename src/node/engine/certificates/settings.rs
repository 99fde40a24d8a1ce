//! Users' requests: the ACME settings, renewals, and the certificates that a deploy names. Pure.

use narun_core::feature::Feature;
use narun_core::ids::{SecretName, ServiceName};
use narun_core::refusal::Refusal;
use narun_crdt::catalog::DocKey;
use narun_crdt::certificate::{ExternalAccount, LETS_ENCRYPT, Settings, one_line};
use narun_spec::ServiceSpec;
use narun_spec::traffic::Tls;

use super::{ISSUER, Source};
use crate::ClusterState;
use crate::effect::Response;
use crate::out::Out;
use crate::requests::Answer;

/// The maximum length of a URL, an address, a profile or an ID, in bytes. Real ones have less than 100.
const WORD_LEN_MAX: usize = 320;

/// The maximum length of the root certificates, in bytes: about twenty of them.
const ROOT_LEN_MAX: usize = 32 << 10;

/// A change of the ACME settings. `None` keeps a value, and an empty string restores its default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SettingsChange {
    pub directory: Option<String>,
    pub email: Option<String>,
    /// Already checked to be certificates in PEM format.
    pub root: Option<String>,
    pub profile: Option<String>,
    pub external_id: Option<String>,
    pub external_secret: Option<String>,
}

fn changed(old: Option<String>, new: Option<String>) -> Option<String> {
    new.map(|new| new.trim().to_owned()).or(old).filter(|value| !value.is_empty())
}

impl SettingsChange {
    fn applied_to(self, old: Settings) -> Result<Settings, Refusal> {
        let word = |old, new, what: &str, expected: &str, is_valid: fn(&str) -> bool| match changed(old, new) {
            Some(it)
                if it.len() > WORD_LEN_MAX || !it.bytes().all(|byte| byte.is_ascii_graphic()) || !is_valid(&it) =>
            {
                Err(Refusal::invalid(format!("invalid {what} `{}`: expected {expected}", one_line(&it))))
            }
            value => Ok(value),
        };
        let is_url = |url: &str| url.strip_prefix("https://").is_some_and(|it| !it.is_empty() && !it.starts_with('/'));
        let is_address = |address: &str| {
            let has_parts = address.split_once('@').is_some_and(|(user, host)| !user.is_empty() && !host.is_empty());
            has_parts && !address.contains([',', ':', '<', '?'])
        };
        let directory = word(old.directory, self.directory, "directory", "`https://HOST/PATH`", is_url)?;
        let email = word(old.email, self.email, "email address", "one address such as `ops@example.com`", is_address)?;
        let profile = word(old.profile, self.profile, "profile", "one word", |_| true)?;
        let (id, secret) = old.external_account.map(|it| (it.id, it.secret.to_string())).unzip();
        let id = word(id, self.external_id, "key ID", "one word", |_| true)?;
        let external_account = match (id, changed(secret, self.external_secret)) {
            (Some(id), Some(secret)) => {
                Some(ExternalAccount { id, secret: SecretName::new(&secret).map_err(Refusal::invalid)? })
            }
            (None, None) => None,
            _ => return Err(Refusal::invalid("an external account needs both a key ID and a secret")),
        };
        let root = changed(old.root, self.root);
        if root.as_ref().is_some_and(|root| root.len() > ROOT_LEN_MAX) {
            let text = format!("the root certificates are longer than {ROOT_LEN_MAX} bytes");
            return Err(Refusal::limit(text).hint("give only the root of the CA"));
        }
        let directory = directory.filter(|url| url != LETS_ENCRYPT);
        Ok(Settings { directory, email, root, profile, external_account, rotations: old.rotations })
    }
}

pub(crate) fn change_acme(cluster: &ClusterState, change: SettingsChange, out: &mut Out) -> Answer {
    cluster.all_know("certificates", Feature::Traffic)?;
    let old = &cluster.certificates.settings;
    let new = change.applied_to(old.clone())?;
    if let Some(external) = new.external_account.as_ref().filter(|_| new.external_account != old.external_account)
        && !cluster.secrets.all().contains_key(&external.secret)
    {
        // A user may have passed the key itself, so the name is not repeated.
        return Err(Refusal::invalid("the external account's secret does not exist")
            .hint("store the MAC key with `narun secret set NAME`, and give that name"));
    }
    if new != *old {
        out.put_document(&DocKey::acme_settings(), new.encode());
    }
    Ok(Response::AcmeSettings(Box::new(new)))
}

pub(crate) fn renew_certificate(cluster: &ClusterState, host: &str, out: &mut Out) -> Answer {
    let Some(known) = cluster.certificates.hosts.get(host) else {
        let text = format!("no route serves `{}` over TLS", one_line(host));
        return Err(Refusal::not_found(text).hint("see `narun certificate list`"));
    };
    match &known.source {
        Source::Secret(name) => {
            Err(Refusal::invalid(format!("the certificate of `{host}` is from the secret `{name}`"))
                .hint(format!("`narun secret set '{name}' --from-file FILE` replaces it")))
        }
        Source::Impossible(what) => Err(Refusal::invalid(super::view::impossible(what)).hint(super::view::OWN_HINT)),
        Source::Acme if !cluster.certificates.has_https => {
            Err(Refusal::conflict(super::view::NO_INGRESS).hint(crate::traffic::ingress::TURN_ON))
        }
        Source::Acme => {
            let key = DocKey::renewal(&known.id);
            out.put_document(&key, cluster.now.wall.0.to_be_bytes().to_vec());
            Ok(Response::RenewalRequested)
        }
    }
}

impl ClusterState {
    /// The services with a route on a host that has TLS.
    pub(crate) fn services_of_certificate(&self, host: &str) -> &[ServiceName] {
        self.certificates.hosts.get(host).map_or(&[], |host| &host.services)
    }

    /// Refuses a specification whose certificates or passwords are in secrets that do not exist or are not for this
    /// service.
    pub(crate) fn check_certificates(&self, spec: &ServiceSpec) -> Result<(), Refusal> {
        if spec.name.as_str() == ISSUER {
            return Err(Refusal::invalid(format!("the name `{ISSUER}` is reserved")));
        }
        let mut passwords = spec.traffic.routes.iter().filter_map(|route| route.options.basic_auth.as_ref());
        passwords.try_for_each(|name| self.check_secret(name, &spec.name))?;
        spec.traffic.routes.iter().try_for_each(|route| match &route.tls {
            Tls::Secret(name) => self.check_secret(name, &spec.name),
            Tls::Auto | Tls::Off => Ok(()),
        })
    }
}

impl super::CertificateTable {
    /// Whether a secret has the key of the external account.
    pub(crate) fn is_external_key(&self, name: &SecretName) -> bool {
        self.settings.external_account.as_ref().is_some_and(|account| account.secret == *name)
    }
}
