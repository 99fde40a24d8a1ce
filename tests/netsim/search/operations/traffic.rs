//! Operations on routes and certificates.

use narun_crdt::traffic::ApiRoute;
use narun_engine::certificates::SettingsChange;
use narun_engine::input::Request;

use super::secrets::{secret_name, store};
use crate::search::names::domain_of;
use crate::search::user::User;

pub(super) async fn set_maintenance(mut user: User) -> Option<()> {
    let service = user.service(|service| !service.current.spec.traffic.routes.is_empty())?.name.clone();
    let page = user.dares(0.5).then(|| "Back soon".to_owned());
    user.ask(Request::SetMaintenance { service, page }).await
}

pub(super) async fn route_api(mut user: User) -> Option<()> {
    let route = user.dares(0.5).then(|| ApiRoute { host: "api.test".to_owned(), is_plain: true, secret: None });
    user.ask(Request::SetApiRoute(route)).await
}

/// Stores the team's own certificate.
pub(in crate::search) async fn set_certificate(user: User) -> Option<()> {
    store(&user, secret_name(&format!("{}.cert", user.team)), &domain_of(user.team, false)).await
}

pub(super) async fn renew_certificate(mut user: User) -> Option<()> {
    let view = user.view();
    let host = (!view.certificates.hosts.is_empty()).then(|| user.pick(&view.certificates.hosts).host)?;
    user.ask(Request::RenewCertificate { host }).await
}

pub(super) async fn rotate_certificates(user: User) -> Option<()> {
    user.ask(Request::RotateCertificates).await
}

/// Sets the CA and the contact address, and perhaps an external account.
pub(super) async fn change_acme(mut user: User) -> Option<()> {
    let mut change =
        SettingsChange { email: Some(format!("ops@{}", domain_of(user.team, false))), ..Default::default() };
    change.directory = Some("https://ca.test/directory".to_owned());
    if user.dares(0.6) {
        store(&user, secret_name("eab"), "key").await?;
        (change.external_id, change.external_secret) = (Some("account".to_owned()), Some("eab".to_owned()));
    }
    user.ask(Request::ChangeAcme(Box::new(change))).await
}
