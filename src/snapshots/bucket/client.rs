//! Blocking requests to an S3 bucket, with paths relative to the target's prefix. Shell.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::{Either, select};
use object_store::aws::AmazonS3Builder;
use object_store::client::{HttpConnector, ReqwestConnector};
use object_store::path::Path;
use object_store::{BackoffConfig, ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;
use zeroize::Zeroizing;

use narun_crdt::certificate::one_line;
use narun_crdt::target::Location;

use super::responses::CorrectingConnector;
use crate::Error;

/// How long a connection may take.
const CONNECT_WITHIN: Duration = Duration::from_secs(10);

/// How long a request may take with its retries, apart from the time for its bytes.
const REQUEST_WITHIN: Duration = Duration::from_secs(120);

/// How long an upload may take, apart from the time for its bytes. It also waits for a busy server.
const UPLOAD_WITHIN: Duration = Duration::from_secs(180);

/// The slowest transfer that counts as progress, in bytes per second.
const RATE_MIN: u64 = 16 << 10;

/// The retries of a request that failed on the way or with a server error. They cover a restart of a few seconds.
const RETRIES_MAX: usize = 6;
const RETRY_AFTER: Range<Duration> = Duration::from_millis(250)..Duration::from_secs(5);

/// The size limit of a key file or label. A label lists the packs of a snapshot, and this is enough for 20 TiB.
const DOCUMENT_LEN_MAX: u64 = 64 << 20;

/// The keys of an S3 account.
#[derive(Clone)]
pub struct Credentials {
    pub access_key: Zeroizing<String>,
    pub secret_key: Zeroizing<String>,
}

#[derive(Clone)]
pub(super) struct Client {
    store: Arc<dyn ObjectStore>,
    prefix: String,
    /// The URL, for errors.
    pub(super) name: String,
    /// Servers may repeat it in their errors.
    access_key: Zeroizing<String>,
    pub(super) runtime: Handle,
}

/// An object in a listing.
pub(super) struct Found {
    /// Relative to the listed directory.
    pub(super) name: String,
    pub(super) size: u64,
    /// By the server's clock, in seconds since 1970.
    pub(super) modified: i64,
}

impl Client {
    /// Must be called inside a Tokio runtime. It blocks, because it reads the host's certificates.
    pub(super) fn new(location: &Location, credentials: &Credentials) -> Result<Self, Error> {
        // Fails if a provider is installed already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        Self::through(ReqwestConnector::default(), location, credentials, RETRY_AFTER)
    }

    pub(super) fn through(
        connector: impl HttpConnector,
        location: &Location,
        credentials: &Credentials,
        retry_after: Range<Duration>,
    ) -> Result<Self, Error> {
        let is_plain = location.endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("http://"));
        let options = ClientOptions::new().with_allow_http(is_plain).with_no_system_certificates(is_plain);
        let backoff = BackoffConfig { init_backoff: retry_after.start, max_backoff: retry_after.end, base: 2.0 };
        // With explicit keys, the library never queries a cloud's metadata address.
        let mut builder = AmazonS3Builder::new()
            .with_access_key_id(credentials.access_key.as_str())
            .with_secret_access_key(credentials.secret_key.as_str())
            .with_bucket_name(&location.bucket)
            .with_region(&location.region)
            .with_http_connector(CorrectingConnector { inner: connector, retry_after })
            .with_client_options(options.with_connect_timeout(CONNECT_WITHIN).with_timeout_disabled())
            .with_retry(RetryConfig { backoff, max_retries: RETRIES_MAX, retry_timeout: REQUEST_WITHIN })
            // Not every server has it.
            .with_disable_bulk_delete(true);
        if let Some(endpoint) = &location.endpoint {
            builder = builder.with_endpoint(endpoint);
        }
        let failed = |error| Error::of_bucket("use", location.to_string(), cause_of(&error).0);
        Ok(Self::of(Arc::new(builder.build().map_err(failed)?), location, credentials.access_key.clone()))
    }

    pub(super) fn of(store: Arc<dyn ObjectStore>, location: &Location, access_key: Zeroizing<String>) -> Self {
        let (prefix, name) = (location.prefix.clone(), location.to_string());
        Self { store, prefix, name, access_key, runtime: Handle::current() }
    }

    fn path(&self, path: &str) -> Path {
        Path::from(format!("{}/{path}", self.prefix))
    }

    pub(super) fn put(&self, path: &str, bytes: Bytes) -> Result<(), Error> {
        let (len, path) = (bytes.len() as u64, self.path(path));
        self.wait_for("write to", UPLOAD_WITHIN, len, self.store.put(&path, bytes.into())).map(drop)
    }

    /// Returns `None` if the object does not exist.
    pub(super) fn get_range(&self, path: &str, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        let (len, path) = (range.end - range.start, self.path(path));
        self.wait("read from", len, if_found(self.store.get_range(&path, range)))
    }

    /// Reads a small object. Returns `None` if it does not exist.
    pub(super) fn get(&self, path: &str) -> Result<Option<Bytes>, Error> {
        let path = self.path(path);
        let Some(found) = self.wait("read from", 0, if_found(self.store.get(&path)))? else { return Ok(None) };
        if found.meta.size > DOCUMENT_LEN_MAX {
            let cause = format!("`{path}` has more than {DOCUMENT_LEN_MAX} bytes");
            return Err(Error::of_bucket("read from", self.name.clone(), cause));
        }
        self.wait("read from", found.meta.size, found.bytes()).map(Some)
    }

    pub(super) fn delete(&self, path: &str) -> Result<(), Error> {
        self.wait("delete from", 0, if_found(self.store.delete(&self.path(path)))).map(drop)
    }

    /// All objects below a directory, sorted by name.
    pub(super) fn list(&self, directory: &str) -> Result<Vec<Found>, Error> {
        let directory = self.path(directory);
        let (mut objects, mut all) = (self.store.list(Some(&directory)), Vec::new());
        while let Some(object) = self.wait("list", 0, objects.try_next())? {
            let name = object.location.as_ref().strip_prefix(directory.as_ref()).and_then(|it| it.strip_prefix('/'));
            let (size, modified) = (object.size, object.last_modified.timestamp());
            all.extend(name.map(|name| Found { name: name.to_owned(), size, modified }));
        }
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }

    fn wait<T>(
        &self,
        what: &'static str,
        len: u64,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, Error> {
        self.wait_for(what, REQUEST_WITHIN, len, request)
    }

    fn wait_for<T>(
        &self,
        what: &'static str,
        within: Duration,
        len: u64,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, Error> {
        let (limit, bucket) = (within + Duration::from_secs(len / RATE_MIN), self.name.clone());
        // The timer is a task, so that it also ends the wait when the runtime shuts down.
        let timer = AbortOnDropHandle::new(self.runtime.spawn(async move { tokio::time::sleep(limit).await }));
        match self.runtime.block_on(select(timer, pin!(request))) {
            Either::Right((Ok(value), _)) => Ok(value),
            Either::Right((Err(error), _)) => {
                let (cause, is_explained) = cause_of(&error);
                let cause = cause.replace(self.access_key.as_str(), "(access key)");
                Err(Error::Bucket { what, bucket, cause, is_explained })
            }
            Either::Left((Ok(()), _)) => {
                Err(Error::of_bucket(what, bucket, format!("no response in {} s", limit.as_secs())))
            }
            Either::Left((Err(_), _)) => Err(Error::Cancelled),
        }
    }
}

async fn if_found<T>(request: impl Future<Output = object_store::Result<T>>) -> object_store::Result<Option<T>> {
    match request.await {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// The innermost cause, and `is_explained` of [`Error::Bucket`]. Of an S3 error document it keeps the message and the
/// code; the rest repeats the request.
fn cause_of(error: &object_store::Error) -> (String, bool) {
    let first: &dyn std::error::Error = error;
    let text = std::iter::successors(Some(first), |error| error.source()).last().unwrap_or(first).to_string();
    let element = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    // The first is the response for a truncated object, and the second is MinIO's for a damaged one.
    let is_explained = element("Code").is_some_and(|code| !["InvalidRange", "SlowDownRead"].contains(&code));
    // A gateway in front of the bucket sends no error document.
    let is_busy = ["429", "502", "503", "504"].iter().any(|status| text.contains(&format!("status code: {status}")));
    let is_explained = is_explained || is_busy && element("Code").is_none();
    let cause = match (element("Message"), element("Code")) {
        (Some(message), Some(code)) => format!("{} ({})", one_line(message.trim_end_matches('.')), one_line(code)),
        (None, Some(code)) => one_line(code),
        _ => one_line(&text),
    };
    (cause, is_explained)
}
