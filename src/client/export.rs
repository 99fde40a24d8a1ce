//! Client methods for exports.

use std::io;

use bytes::Bytes;
use futures::stream::BoxStream;

use crate::endpoints::*;
use crate::wire::export::{SecretsExport, SecretsExported};
use crate::{Client, ClientError};

methods! {
    /// All secrets, encrypted for export.
    export_secrets(export: &SecretsExport) -> SecretsExported =
        EXPORT_SECRETS.at([]).body(export).held(SECRETS_WITHIN_MS);
}

impl Client {
    /// Downloads a service's binary, without a timeout. The node may have to fetch it first.
    pub async fn blob_content(&self, hash: &str) -> Result<BoxStream<'static, io::Result<Bytes>>, ClientError> {
        self.content(DOWNLOAD_BLOB.at([hash])).await
    }
}

/// Timeout of a secrets export. The node may have to obtain secrets from other nodes, and stretches a passphrase.
const SECRETS_WITHIN_MS: u64 = 30_000;
