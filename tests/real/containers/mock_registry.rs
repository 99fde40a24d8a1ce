//! A registry on loopback that behaves like the public ones: tokens, redirects to a second server, and rate limits.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;

use super::fixture::{TestImage, digest};

/// What the registry serves, and what it has seen.
#[derive(Default)]
pub(crate) struct State {
    /// Manifests by tag and digest, and blobs by digest.
    pub(super) content: BTreeMap<String, Vec<u8>>,
    /// The `Authorization` that a token requires, if any.
    pub(super) account: Option<String>,
    /// How many of the next requests for manifests get status 429.
    pub(super) limited: u32,
    /// How many of the next blobs are cut off. Blobs below `cut_from` bytes do not count.
    pub(super) cut: u32,
    pub(super) cut_from: usize,
    /// The `Retry-After` of status 429.
    pub(super) retry_after: u32,
    /// How many of the next requests for tokens get status 503.
    pub(super) unavailable: u32,
    /// How many tokens were granted, and how many of the first of them have expired.
    pub(super) tokens: u32,
    expired: u32,
    /// Whether a token is valid for one blob only.
    pub(super) expires_tokens: bool,
    /// The path of the responses that never end.
    pub(super) endless: Option<&'static str>,
    /// The first byte of each range that was requested. `None` for a storage without ranges.
    pub(super) ranges: Option<Vec<usize>>,
    /// The requests to the second server, each with its `Authorization`.
    pub(super) downloads: Vec<(String, Option<String>)>,
}

impl State {
    /// Stores an image under a tag. Returns its manifest, and its configuration and layers.
    pub(crate) fn add(&mut self, tag: &str, image: &TestImage) -> (Vec<u8>, Vec<Vec<u8>>) {
        let (manifest, blobs) = image.manifest();
        self.content.extend(blobs.iter().map(|blob| (digest(blob), blob.clone())));
        self.add_manifest(tag, manifest.clone());
        (manifest, blobs)
    }

    pub(super) fn add_manifest(&mut self, tag: &str, manifest: Vec<u8>) {
        self.content.extend([(digest(&manifest), manifest.clone()), (tag.to_owned(), manifest)]);
    }
}

pub(crate) struct MockRegistry {
    /// `127.0.0.1:PORT`.
    pub(crate) address: String,
    storage: String,
    state: Arc<Mutex<State>>,
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl MockRegistry {
    pub(crate) fn start() -> Self {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [address, storage] = listeners.each_ref().map(|listener| listener.local_addr().unwrap().to_string());
        let (state, is_over) = (Arc::<Mutex<State>>::default(), Arc::<AtomicBool>::default());
        let threads = listeners.map(|listener| {
            let (state, is_over, addresses) = (state.clone(), is_over.clone(), [address.clone(), storage.clone()]);
            std::thread::spawn(move || {
                for stream in listener.incoming().flatten().take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    let (state, addresses) = (state.clone(), addresses.clone());
                    std::thread::spawn(move || serve(&stream, &state, &addresses));
                }
            })
        });
        Self { address, storage, state, is_over, threads: threads.into() }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl Drop for MockRegistry {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        for (address, thread) in [&self.address, &self.storage].into_iter().zip(self.threads.drain(..)) {
            let _ = TcpStream::connect(address);
            let _ = thread.join();
        }
    }
}

fn serve(mut stream: &TcpStream, state: &Mutex<State>, [registry, storage]: &[String; 2]) -> Option<()> {
    let mut reader = BufReader::new(stream);
    // A TLS handshake.
    if *reader.fill_buf().ok()?.first()? == 0x16 {
        return stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").ok();
    }
    let head: Vec<String> = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let (method, path) = head.first()?.rsplit_once(' ')?.0.split_once(' ')?;
    let authorization = head.iter().find_map(|line| line.strip_prefix("authorization: ")).map(str::to_owned);
    let (name, mut state) = (path.rsplit('/').next()?, state.lock().unwrap());
    let (mut headers, mut body, mut is_cut) = (String::new(), Vec::new(), false);
    if state.endless.is_some_and(|endless| path.contains(endless)) && method == "GET" {
        let status = if path.contains("/manifests/") { 200 } else { 400 };
        drop(state);
        write!(stream, "HTTP/1.1 {status} Status\r\n\r\n").ok()?;
        return std::io::copy(&mut std::io::repeat(b' '), &mut stream).ok().map(drop);
    }
    let status = if path.starts_with("/token?") && state.unavailable > 0 {
        state.unavailable -= 1;
        503
    } else if path.starts_with("/token?") {
        state.tokens += 1;
        body = format!(r#"{{"token": "{}"}}"#, state.tokens).into();
        if state.account.is_none() || state.account == authorization { 200 } else { 401 }
    } else if path.starts_with("/storage/") {
        state.downloads.push((name.to_owned(), authorization));
        body.clone_from(state.content.get(name)?);
        is_cut = state.cut > 0 && body.len() >= state.cut_from;
        state.cut -= u32::from(is_cut);
        let first = head.iter().find_map(|line| line.strip_prefix("range: bytes=")?.strip_suffix('-')?.parse().ok());
        first.zip(state.ranges.as_mut()).map_or(200, |(first, ranges)| {
            ranges.push(first);
            headers = format!("content-range: bytes {first}-{}/{}\r\n", body.len() - 1, body.len());
            body.drain(..first);
            206
        })
    } else if !(state.expired + 1..=state.tokens).any(|token| authorization == Some(format!("Bearer {token}"))) {
        headers = format!("www-authenticate: Bearer realm=\"http://{registry}/token\",service=\"mock\"\r\n");
        401
    } else if path.contains("/blobs/") {
        if state.expires_tokens {
            state.expired = state.tokens;
        }
        headers = format!("location: http://{storage}/storage/{name}\r\n");
        307
    } else if state.limited > 0 {
        state.limited -= 1;
        headers = format!("retry-after: {}\r\n", state.retry_after);
        body = br#"{"errors": [{"code": "TOOMANYREQUESTS", "message": "slow down"}]}"#.into();
        429
    } else if let Some(manifest) = state.content.get(name) {
        (headers, body) = (format!("docker-content-digest: {}\r\n", digest(manifest)), manifest.clone());
        200
    } else {
        404
    };
    drop(state);
    write!(stream, "HTTP/1.1 {status} Status\r\nconnection: close\r\ncontent-length: {}\r\n{headers}\r\n", body.len())
        .ok()?;
    body.truncate(if method == "HEAD" { 0 } else { body.len() / (1 + usize::from(is_cut)) });
    stream.write_all(&body).ok()
}
