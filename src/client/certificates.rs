//! Client methods for certificates.

use crate::wire::certificates::{AcmeSettings, Certificate, RenewalRequested};
use crate::{Client, ClientError, escaped};

impl Client {
    /// The certificates of all hosts that routes serve over TLS.
    pub async fn certificates(&self) -> Result<Vec<Certificate>, ClientError> {
        self.get("/v1/certificates").await
    }

    /// Requests a new certificate for a host.
    pub async fn renew_certificate(&self, host: &str) -> Result<RenewalRequested, ClientError> {
        self.post(&format!("/v1/certificates/{}/renew", escaped(host)), &serde_json::json!({})).await
    }

    /// Where and how the cluster orders certificates.
    pub async fn acme_settings(&self) -> Result<AcmeSettings, ClientError> {
        self.get("/v1/acme").await
    }

    /// Changes some of the settings, and returns all of them.
    pub async fn change_acme_settings(&self, change: &AcmeSettings) -> Result<AcmeSettings, ClientError> {
        self.post("/v1/acme", change).await
    }
}
