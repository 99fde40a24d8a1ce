//! The certificates as users see them, and their problems. Pure.

use std::sync::Arc;

use narun_core::ids::{SecretName, ServiceName};
use narun_core::time::Wall;
use narun_crdt::certificate::{Cause, Description, Failure, Record, Settings};

use super::issuer::READY_WITHIN;
use super::{Certificates, Host, Source, timing};
use crate::ClusterState;
use crate::out::Out;
use crate::view::{Problem, ProblemCode};

pub(super) const NO_INGRESS: &str = "no node accepts HTTPS from clients";

pub(super) const OWN_HINT: &str = "give the route your own certificate with `tls: {secret: NAME}`, or set `tls: off`";

/// How many hosts are listed as problems, per code. More of them have a common cause.
pub(super) const LISTED_MAX: usize = 20;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CertificatesView {
    pub settings: Settings,
    /// The hosts that routes serve over TLS, by name.
    pub hosts: Vec<CertificateView>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateView {
    pub host: String,
    /// The services with a route on the host.
    pub services: Vec<ServiceName>,
    /// The secret with the user's own certificate. `None` if the certificate is from the CA.
    pub secret: Option<SecretName>,
    pub state: CertificateState,
    /// The certificate in use.
    pub description: Option<Description>,
    pub renew_at: Option<Wall>,
    pub retry_at: Option<Wall>,
    pub error: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CertificateState {
    Valid,
    /// The host has no certificate yet.
    Pending,
    Renewing,
    /// Orders keep failing, or the secret is unusable. An earlier certificate may still be in use.
    Failing,
    Expiring,
    Expired,
    /// No certificate can be ordered or served.
    Unavailable,
}

impl CertificateState {
    /// The word in JSON.
    pub fn word(self) -> &'static str {
        match self {
            Self::Valid => "valid",
            Self::Pending => "pending",
            Self::Renewing => "renewing",
            Self::Failing => "failing",
            Self::Expiring => "expiring",
            Self::Expired => "expired",
            Self::Unavailable => "unavailable",
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Shown {
    view: Arc<CertificatesView>,
    pub(super) problems: Vec<Problem>,
}

impl Certificates {
    pub(crate) fn view(&self) -> Arc<CertificatesView> {
        self.shown.view.clone()
    }
}

pub(super) fn impossible(what: &str) -> String {
    format!("no certificate is ordered for {what}")
}

/// A row under construction.
struct Row {
    view: CertificateView,
    /// The message and the hint, if the host fails to get a certificate.
    failing: Option<(String, String)>,
    /// When the cluster received the certificate from the CA.
    received: Option<Wall>,
    /// The times at which the row changes.
    changes: Vec<Wall>,
}

impl Row {
    fn fail(&mut self, message: String, hint: impl ToString) {
        self.view.state = CertificateState::Failing;
        self.failing = Some((message, hint.to_string()));
    }
}

impl Certificates {
    pub(super) fn update_view(&mut self, cluster: &ClusterState, out: &mut Out) {
        let now = cluster.now.wall;
        let (mut hosts, mut failing, mut expiring, mut changes) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let is_down = cluster.certificates.outages(|_| true) > timing::OUTAGES_UNREPORTED;
        let is_general = |it: &&Failure| match it.cause {
            Cause::Unavailable => is_down || timing::is_lasting(it),
            cause => cause == Cause::Registration,
        };
        let outage = cluster.certificates.unplaced().map(|(_, failure)| failure).find(is_general);
        for (name, host) in &cluster.certificates.hosts {
            let mut row = cluster.certificate_row(name, host);
            // No order is attempted for the other hosts meanwhile, so they have no failure of their own.
            let is_waiting = row.view.state == CertificateState::Pending && row.view.secret.is_none();
            if let Some(failure) = outage.filter(|_| is_waiting) {
                row.view.error = Some(failure.message.clone());
                row.fail(format!("cannot get a certificate: {}", failure.message), hint(failure, name));
            }
            let problem = |code, (message, hint)| Problem { subject: name.clone(), code, message, hint };
            failing.extend(row.failing.take().map(|it| problem(ProblemCode::CertificateFailing, it)));
            expiring.extend(expiry(&mut row, now).map(|it| problem(ProblemCode::CertificateExpiring, it)));
            changes.extend(row.changes.into_iter().filter(|at| *at > now).min());
            hosts.push(row.view);
        }
        let problems = [expiring, failing].into_iter().flat_map(|some| some.into_iter().take(LISTED_MAX)).collect();
        let view = CertificatesView { settings: cluster.certificates.settings.clone(), hosts };
        changes.into_iter().for_each(|at| self.wake_at(at));
        let shown = &mut self.shown;
        if *shown.view != view || shown.problems != problems {
            *shown = Shown { view: Arc::new(view), problems };
            out.dirty.problems = true;
        }
    }
}

impl ClusterState {
    fn certificate_row(&self, name: &str, host: &Host) -> Row {
        let view = CertificateView {
            host: name.to_owned(),
            services: host.services.clone(),
            secret: if let Source::Secret(secret) = &host.source { Some(secret.clone()) } else { None },
            state: CertificateState::Pending,
            description: None,
            renew_at: None,
            retry_at: None,
            error: None,
        };
        let mut row = Row { view, failing: None, received: None, changes: Vec::new() };
        match &host.source {
            _ if !self.certificates.has_https => {
                (row.view.state, row.view.error) = (CertificateState::Unavailable, Some(NO_INGRESS.to_owned()));
            }
            Source::Impossible(what) => {
                row.fail(impossible(what), OWN_HINT);
                (row.view.state, row.view.error) = (CertificateState::Unavailable, Some(impossible(what)));
            }
            Source::Secret(secret) => self.fill_own(&mut row, secret),
            Source::Acme => {
                // The user's own certificate is served until the first one from the CA replaces it.
                let reports = self.reachable_ingress().filter_map(|node| self.reports.own_certificates(&node));
                row.view.description = reports.filter_map(|it| it.by_host.get(name)).find_map(|it| it.served.clone());
                self.certificates.records.get(name).into_iter().for_each(|it| self.fill(&mut row, it));
            }
        }
        row
    }

    fn fill_own(&self, row: &mut Row, secret: &SecretName) {
        let reports = self.reachable_ingress().filter_map(|node| self.reports.own_certificates(&node));
        let reports = reports.filter_map(|it| it.by_host.get(&row.view.host)).filter(|it| it.secret == *secret);
        let worst = reports.min_by_key(|it| (it.error.is_none(), it.served.as_ref().map(|served| served.not_after)));
        let Some(worst) = worst else { return };
        (row.view.description, row.view.error) = (worst.served.clone(), worst.error.clone());
        if let Some(error) = &worst.error {
            let kept = if worst.served.is_some() { "; the previous certificate is still in use" } else { "" };
            row.fail(format!("cannot use the secret `{secret}`: {error}{kept}"), replacement_hint(secret));
        } else if worst.served.is_some() {
            row.view.state = CertificateState::Valid;
        }
    }

    fn fill(&self, row: &mut Row, record: &Record) {
        let now = self.now.wall;
        let requested = self.certificates.with_request(record);
        let record = requested.as_ref().unwrap_or(record);
        if let Some(issued) = &record.issued {
            let renew_at = timing::renew_at(issued);
            let is_renewing = record.order.is_some() || self.order_at(record) <= now;
            row.view.state = if is_renewing { CertificateState::Renewing } else { CertificateState::Valid };
            (row.view.description, row.view.renew_at) = (Some(issued.description.clone()), Some(renew_at));
            row.received = Some(issued.at);
            row.changes.push(renew_at);
        }
        // A failure is obsolete once no certificate is needed, as after a return to the previous CA.
        if let Some(failure) = record.failure.as_ref().filter(|_| row.view.state != CertificateState::Valid) {
            let retry_at = self.certificates.retry_at(record, now);
            let messages: Vec<&str> = failure.other_message.iter().chain([&failure.message]).map(|it| &**it).collect();
            (row.view.error, row.view.retry_at) = (Some(messages.join("; ")), Some(retry_at).filter(|at| *at > now));
            row.changes.push(retry_at);
            if timing::is_lasting(failure) {
                row.fail(format!("cannot get a certificate: {}", messages.join("; ")), hint(failure, &record.host));
            }
        }
        if let Some(order) = &record.order {
            row.changes.push(order.at.plus(READY_WITHIN));
            if order.at.plus(READY_WITHIN) <= now && self.readiness(order).0.is_empty() {
                let error = "no ingress node's proxy answers the CA's challenge";
                row.view.error = Some(error.to_owned());
                row.fail(format!("cannot get a certificate: {error}"), "check the ingress nodes and their proxies");
            }
        }
    }
}

/// Marks a row whose certificate expires soon, and returns the message and the hint.
fn expiry(row: &mut Row, now: Wall) -> Option<(String, String)> {
    let description = row.view.description.as_ref()?;
    let (warn_at, not_after) = (timing::warn_at(description, row.received), description.not_after);
    row.changes.extend([warn_at, not_after]);
    if now < warn_at {
        return None;
    }
    let (state, verb) = match not_after <= now {
        true => (CertificateState::Expired, "expired"),
        false => (CertificateState::Expiring, "expires"),
    };
    row.view.state = state;
    let why = row.view.error.as_ref().map_or_else(String::new, |error| format!("; its replacement failed: {error}"));
    let of_ca = || "a renewal needs the CA, an ingress node and the ledger; see `narun certificate list`".to_owned();
    Some((
        format!("its certificate {verb} at {not_after}{why}"),
        row.view.secret.as_ref().map_or_else(of_ca, replacement_hint),
    ))
}

fn replacement_hint(secret: &SecretName) -> String {
    format!("store a valid chain for this host and its key with `narun secret set '{secret}' --from-file FILE`")
}

fn hint(failure: &Failure, host: &str) -> String {
    let check = match failure.cause {
        Cause::Validation => {
            return format!(
                "check that the name resolves to ingress nodes, and that the CA reaches port 80 or 443; narun retries \
                 when the name moves, and `narun certificate renew {host}` retries now"
            );
        }
        Cause::Unavailable => "check that the ingress nodes reach the CA, and `narun certificate settings`",
        Cause::Registration | Cause::UnknownAccount => "check `narun certificate settings`",
        Cause::Rejected => "check that the CA in `narun certificate settings` issues certificates for this name",
        Cause::RateLimited => return "narun retries when the CA allows it; see `narun certificate list`".to_owned(),
    };
    format!("{check}; narun retries, and `narun certificate renew {host}` retries now")
}
