//! Finds the binaries of an upgrade and their signatures, in files or at URLs. Shell.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use hyper::header::LOCATION;
use hyper::{Request, StatusCode};
use tempfile::TempDir;
use url::Url;

use narun_client::web::{Web, retry_after};
use narun_core::shell_error::ShellError;
use narun_core::temporary;

use crate::console::failure::Failure;
use crate::console::output::note;
use crate::deploy::selection::Exclusions;
use crate::deploy::upload::Content;
use crate::local::{home, input_file};

/// The size limit of a download, which is held in memory: ten times a release, enough for a debug build.
const BINARY_LEN_MAX: usize = 400 << 20;

/// The size limit of a signature. minisign limits its comments to 9 KiB.
const SIGNATURE_LEN_MAX: usize = 16 << 10;

/// The time limit of a download: a release at half a megabit per second.
const DOWNLOADED_WITHIN: Duration = Duration::from_secs(600);

/// How often a download is repeated at the server's request, and the longest pause that is accepted.
const RETRIES_MAX: usize = 3;
const PAUSE_MAX: Duration = Duration::from_secs(60);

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
    let content = Content::look_at(&path, &Exclusions::default())?;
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
    let (mut redirects, mut retries) = (0, 0);
    while redirects <= REDIRECTS_MAX {
        let request = Request::get(url.as_str()).body(Vec::new()).map_err(ShellError::temporary)?;
        let late = |_| temporary!("it did not finish in {} s", DOWNLOADED_WITHIN.as_secs());
        let response = tokio::time::timeout(DOWNLOADED_WITHIN, web.request(request, len_max)).await.map_err(late)??;
        let next = response.headers().get(LOCATION).and_then(|next| url.join(next.to_str().ok()?).ok());
        let pause = retry_after(response.headers(), SystemTime::now()).filter(|pause| *pause <= PAUSE_MAX);
        match (response.status(), next) {
            (StatusCode::OK, _) => return Ok(response.into_body()),
            (status, Some(next)) if status.is_redirection() => (url, redirects) = (next, redirects + 1),
            (status @ (StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE), _)
                if let Some(pause) = pause.filter(|_| retries < RETRIES_MAX) =>
            {
                note(format!("HTTP status {status}; trying again in {} s", pause.as_secs()));
                retries += 1;
                tokio::time::sleep(pause).await;
            }
            (status, _) => return Err(temporary!("HTTP status {status}")),
        }
    }
    Err(temporary!("more than {REDIRECTS_MAX} redirects"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_download_is_repeated_a_few_times_if_the_server_asks_for_that() {
        use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

        for refusals in [RETRIES_MAX, RETRIES_MAX + 1] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}/narun", listener.local_addr().unwrap()).parse().unwrap();
            let server = async {
                for number in 0..=RETRIES_MAX {
                    let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
                    while stream.read_line(&mut head).await.unwrap() > 2 {}
                    let status = if number < refusals { 429 } else { 200 };
                    let response = format!("HTTP/1.1 {status} X\r\nRetry-After: 0\r\nContent-Length: 0\r\n\r\n");
                    stream.write_all(response.as_bytes()).await.unwrap();
                }
            };
            assert_eq!(tokio::join!(download(&url, 1), server).0.is_ok(), refusals == RETRIES_MAX);
        }
    }
}
