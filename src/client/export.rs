//! Client methods for exports.

use std::io;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use http_body_util::BodyExt;
use hyper::Method;

use crate::wire::export::{SecretsExport, SecretsExported};
use crate::{Client, ClientError, chain, empty, escaped};

impl Client {
    /// Downloads a service's binary, without a timeout. The node may have to fetch it first.
    pub async fn blob_content(&self, hash: &str) -> Result<BoxStream<'static, io::Result<Bytes>>, ClientError> {
        self.content(&format!("/v1/blobs/{}/content", escaped(hash))).await
    }

    /// All secrets, encrypted for export.
    pub async fn export_secrets(&self, export: &SecretsExport) -> Result<SecretsExported, ClientError> {
        self.awaiting("other nodes").holding(SECRETS_WITHIN_MS).post("/v1/secrets/export", export).await
    }

    /// Downloads a resource.
    pub(crate) async fn content(&self, path: &str) -> Result<BoxStream<'static, io::Result<Bytes>>, ClientError> {
        let patient = self.awaiting("another node to send it");
        let response = patient.told_when_slow(self.respond(Method::GET, path, empty())).await?;
        let body = response.into_body().into_data_stream();
        Ok(body.map_err(|error| io::Error::other(chain(&error))).boxed())
    }
}

/// Timeout of a secrets export. The node may have to obtain secrets from other nodes, and stretches a passphrase.
const SECRETS_WITHIN_MS: u64 = 30_000;
