//! Client methods for certificates.

use crate::endpoints::*;
use crate::wire::certificates::{AcmeSettings, Certificate, RenewalRequested};

methods! {
    /// The certificates of all hosts that routes serve over TLS.
    certificates() -> Vec<Certificate> = LIST_CERTIFICATES.at([]);
    /// Requests a new certificate for a host.
    renew_certificate(host: &str) -> RenewalRequested = RENEW_CERTIFICATE.at([host]);
    /// Where and how the cluster orders certificates.
    acme_settings() -> AcmeSettings = SHOW_ACME_SETTINGS.at([]);
    /// Changes some of the settings, and returns all of them.
    change_acme_settings(change: &AcmeSettings) -> AcmeSettings = CHANGE_ACME_SETTINGS.at([]).body(change);
    /// Replaces the account and all keys, and revokes the old certificates. Returns the settings.
    rotate_certificates() -> AcmeSettings = ROTATE_CERTIFICATES.at([]);
}
