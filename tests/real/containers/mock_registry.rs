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
    /// How many of the next blobs are cut off.
    pub(super) cut: u32,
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
    let status = if path.starts_with("/token?") {
        body = br#"{"token": "granted"}"#.into();
        if state.account.is_none() || state.account == authorization { 200 } else { 401 }
    } else if path.starts_with("/storage/") {
        state.downloads.push((name.to_owned(), authorization));
        (body, is_cut) = (state.content.get(name)?.clone(), state.cut > 0);
        state.cut = state.cut.saturating_sub(1);
        200
    } else if authorization.as_deref() != Some("Bearer granted") {
        headers = format!("www-authenticate: Bearer realm=\"http://{registry}/token\",service=\"mock\"\r\n");
        401
    } else if path.contains("/blobs/") {
        headers = format!("location: http://{storage}/storage/{name}\r\n");
        307
    } else if state.limited > 0 {
        state.limited -= 1;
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
