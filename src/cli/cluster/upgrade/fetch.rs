//! Finds the binaries of an upgrade and their signatures, in files or at URLs. Shell.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use hyper::header::LOCATION;
use hyper::{Request, StatusCode};
use tempfile::TempDir;
use url::Url;

use narun_client::web::Web;
use narun_core::shell_error::ShellError;
use narun_core::temporary;

use crate::console::failure::Failure;
use crate::console::output::note;
use crate::deploy::upload::Content;
use crate::local::{home, input_file};

/// The size limit of a download, which is held in memory: ten times a release, enough for a debug build.
const BINARY_LEN_MAX: usize = 400 << 20;

/// The size limit of a signature. minisign limits its comments to 9 KiB.
const SIGNATURE_LEN_MAX: usize = 16 << 10;

/// The time limit of a download: a release at half a megabit per second.
const DOWNLOADED_WITHIN: Duration = Duration::from_secs(600);

/// Forges redirect once or twice.
const REDIRECTS_MAX: usize = 5;

/// A binary on this host.
pub(super) struct Fetched {
    /// The file, or the URL without its credentials.
    pub(super) name: String,
    pub(super) content: Content,
    pub(super) signature: Option<String>,
    /// Holds a download.
    _folder: Option<TempDir>,
}

/// A file or a URL.
enum Source {
    File(PathBuf),
    Url(Url),
}

impl Source {
    fn of(text: &str) -> Result<Self, Failure> {
        if !text.contains("://") {
            return Ok(Self::File(home::expanded(text.into())));
        }
        match Url::parse(text) {
            Ok(url) if matches!(url.scheme(), "http" | "https") && url.password().is_none() => Ok(Self::Url(url)),
            _ => Err(Failure::usage("invalid URL: expected `https://HOST/PATH`, without a password")),
        }
    }

    /// Where minisign puts the signature.
    fn beside(&self) -> Self {
        match self {
            Self::File(path) => Self::File(path.with_added_extension("minisig")),
            Self::Url(url) => {
                let mut beside = url.clone();
                beside.set_path(&format!("{}.minisig", url.path()));
                Self::Url(beside)
            }
        }
    }

    /// The query of a URL may hold a token.
    fn name(&self) -> String {
        match self {
            Self::File(path) => path.display().to_string(),
            Self::Url(url) => url.origin().ascii_serialization() + url.path(),
        }
    }

    async fn text(&self) -> Result<String, ShellError> {
        match self {
            Self::File(path) => Ok(input_file::read(path, SIGNATURE_LEN_MAX as u64)?),
            Self::Url(url) => Ok(String::from_utf8_lossy(&download(url, SIGNATURE_LEN_MAX).await?).into_owned()),
        }
    }
}

/// Gets a binary. Without a digest, or if `signature` names one, it also gets the signature.
pub(super) async fn fetch(binary: &str, signature: Option<&str>, has_digest: bool) -> Result<Fetched, Failure> {
    let source = Source::of(binary)?;
    let name = source.name();
    let signed = signature.map(Source::of).transpose()?.or_else(|| (!has_digest).then(|| source.beside()));
    let (path, folder) = match &source {
        Source::File(path) => (path.clone(), None),
        Source::Url(url) => {
            note(format!("downloading {name}"));
            let failed = |cause: String| Failure::failed(format!("cannot download {name}: {cause}"));
            let bytes = download(url, BINARY_LEN_MAX).await.map_err(|error| failed(error.to_string()))?;
            let folder = tempfile::tempdir().map_err(|error| failed(error.to_string()))?;
            let path = folder.path().join("narun");
            std::fs::write(&path, bytes).map_err(|error| failed(error.to_string()))?;
            (path, Some(folder))
        }
    };
    if path.is_dir() {
        return Err(Failure::usage(format!("`{name}` is a directory: expected a binary of narun")));
    }
    let content = Content::look_at(&path)?;
    let signature = match signed {
        Some(signed) => Some(signed.text().await.map_err(|cause| {
            Failure::failed(format!("cannot read the signature {}: {cause}", signed.name()))
                .hint("name the signature with `--signature`, or give the binary's published `--digest`")
        })?),
        None => None,
    };
    Ok(Fetched { name, content, signature, _folder: folder })
}

/// Follows redirects to any server, because the content is verified afterwards.
async fn download(url: &Url, len_max: usize) -> Result<Bytes, ShellError> {
    let (web, mut url) = (Web::trusting(Vec::new())?, url.clone());
    for _ in 0..=REDIRECTS_MAX {
        let request = Request::get(url.as_str()).body(Vec::new()).map_err(ShellError::temporary)?;
        let late = |_| temporary!("it did not finish in {} s", DOWNLOADED_WITHIN.as_secs());
        let response = tokio::time::timeout(DOWNLOADED_WITHIN, web.request(request, len_max)).await.map_err(late)??;
        let next = response.headers().get(LOCATION).and_then(|next| url.join(next.to_str().ok()?).ok());
        match (response.status(), next) {
            (StatusCode::OK, _) => return Ok(response.into_body()),
            (status, Some(next)) if status.is_redirection() => url = next,
            (status, _) => return Err(temporary!("HTTP status {status}")),
        }
    }
    Err(temporary!("more than {REDIRECTS_MAX} redirects"))
}
