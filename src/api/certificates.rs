//! Certificates: listing, renewing, and the ACME settings. Wiring.

use axum::Json;
use axum::extract::Path;

use narun_acme::pem::{self, Bundle};
use narun_client::wire::certificates::{AcmeSettings, Certificate, RenewalRequested};
use narun_core::ids::SecretName;
use narun_core::refusal::Refusal;
use narun_core::secret_value::SecretValue;
use narun_core::time::Wall;
use narun_crdt::access::Named;
use narun_crdt::certificate::Settings;
use narun_engine::certificates::SettingsChange;
use narun_engine::certificates::view::CertificateView;
use narun_engine::view::View;

use crate::access::caller::Access;
use crate::server::error::{ApiError, Body};
use crate::state::{ApiState, State};

/// `GET /v1/certificates`
pub(crate) async fn list(State(state): State<ApiState>) -> Json<Vec<Certificate>> {
    let (view, access) = (state.node.view(), &state.access);
    let is_visible = |row: &&CertificateView| {
        access.scope().is_none() || row.services.iter().any(|it| access.covers(Named::Service, it.as_str()))
    };
    Json(view.certificates.hosts.iter().filter(is_visible).map(|row| told(row, access)).collect())
}

/// `POST /v1/certificates/{name}/renew`
pub(crate) async fn renew(
    State(state): State<ApiState>,
    Path(host): Path<String>,
) -> Result<Json<RenewalRequested>, ApiError> {
    let host = host.trim().trim_end_matches('.').to_ascii_lowercase();
    state.node.renew_certificate(host.clone()).await?;
    Ok(Json(RenewalRequested { host }))
}

/// `POST /v1/acme/rotate`
pub(crate) async fn rotate(State(state): State<ApiState>) -> Result<Json<AcmeSettings>, ApiError> {
    Ok(Json(told_settings(state.node.rotate_certificates().await?)))
}

/// `GET /v1/acme`
pub(crate) async fn settings(State(state): State<ApiState>) -> Json<AcmeSettings> {
    Json(told_settings(state.node.view().certificates.settings.clone()))
}

/// `POST /v1/acme`
pub(crate) async fn change_settings(
    State(state): State<ApiState>,
    Body(asked): Body<AcmeSettings>,
) -> Result<Json<AcmeSettings>, ApiError> {
    let AcmeSettings { directory, email, root, profile, eab_id, eab_secret } = asked;
    let root = match root {
        // Every reader sees the setting, so a key in the same file must not be stored.
        Some(root) if !root.is_empty() => {
            let found = pem::only_certificates(root.as_bytes());
            Some(found.map_err(|error| Refusal::invalid(format!("invalid root certificate: {error}")))?)
        }
        other => other,
    };
    let change = SettingsChange { directory, email, root, profile, external_id: eab_id, external_secret: eab_secret };
    Ok(Json(told_settings(state.node.change_acme(change).await?)))
}

/// The hosts whose certificate is in a secret.
pub(super) fn using<'a>(view: &'a View, secret: &'a SecretName) -> impl Iterator<Item = &'a CertificateView> {
    view.certificates.hosts.iter().filter(move |row| row.secret.as_ref() == Some(secret))
}

/// Refuses a value that is not a certificate with its key, if a route would serve it.
pub(super) fn check_value(view: &View, secret: &SecretName, value: &SecretValue) -> Result<(), Refusal> {
    match using(view, secret).next().and_then(|_| Bundle::read(value.expose()).err()) {
        Some(error) => {
            let text = format!("a route uses `{secret}` as its certificate, but in the new value {error}");
            Err(Refusal::invalid(text).hint("`cat fullchain.pem privkey.pem` joins the two files"))
        }
        None => Ok(()),
    }
}

fn told(row: &CertificateView, access: &Access) -> Certificate {
    let (description, text) = (row.description.as_ref(), |time: Wall| time.to_string());
    Certificate {
        host: row.host.clone(),
        services: crate::access::visibility::visible(access, &row.services),
        source: if row.secret.is_some() { "secret" } else { "acme" }.to_owned(),
        secret: row.secret.as_ref().map(ToString::to_string),
        state: row.state.word().to_owned(),
        issuer: description.map(|it| it.issuer.clone()),
        serial: description.map(|it| it.serial.clone()),
        not_before: description.map(|it| text(it.not_before)),
        not_after: description.map(|it| text(it.not_after)),
        renew_at: row.renew_at.map(text),
        retry_at: row.retry_at.map(text),
        error: row.error.clone(),
    }
}

fn told_settings(settings: Settings) -> AcmeSettings {
    let directory = Some(settings.directory().to_owned());
    let Settings { email, root, profile, external_account, .. } = settings;
    let (eab_id, eab_secret) = external_account.map(|it| (it.id, it.secret.to_string())).unzip();
    AcmeSettings { directory, email, root, profile, eab_id, eab_secret }
}
