//! Wrong responses of a server, injected at each request in turn.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::Method;
use md5::{Digest, Md5};
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService};
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::tests::upload;
use super::*;
use crate::tests::{KEY, Volume, noise};

const SERIES: &str = "db-0/data";

/// Small enough for a listing to have several pages.
const PAGE_LEN: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    GatewayNotFound,
    NoSuchKey,
    ErrorWithSuccess,
    EmptyBody,
    HalfBody,
    EmptyListing,
    NoContinuation,
    Omits(usize),
    /// An error document with this status and code.
    Refuses(u16, &'static str),
}

const FAULTS: [Fault; 10] = [
    Fault::GatewayNotFound,
    Fault::NoSuchKey,
    Fault::ErrorWithSuccess,
    Fault::EmptyBody,
    Fault::HalfBody,
    Fault::EmptyListing,
    Fault::NoContinuation,
    Fault::Omits(0),
    Fault::Omits(1),
    Fault::Omits(2),
];

type Objects = BTreeMap<String, Bytes>;

/// An S3 server in memory.
#[derive(Clone, Debug, Default)]
struct Server(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    objects: Objects,
    /// How often each request was made. Concurrent requests have no fixed order, so a request is known by its text.
    seen: BTreeMap<String, usize>,
    /// The request, and which of its repetitions get the wrong response.
    fault: Option<(String, std::ops::Range<usize>, Fault)>,
    has_object_lock: bool,
    /// Whether a page has 1,000 objects, as on real servers.
    has_long_pages: bool,
}

impl State {
    fn respond(&mut self, method: &Method, uri: &hyper::Uri, body: Bytes) -> (u16, Bytes) {
        let key = uri.path().trim_start_matches("/bucket").trim_start_matches('/').to_owned();
        let query = uri.query().unwrap_or_default().replace("%2F", "/");
        // The names of locks are random.
        let text = if key.starts_with("locks/") { format!("{method} lock") } else { format!("{method} {key}{query}") };
        let count = self.seen.entry(text.clone()).or_default();
        let fault = self.fault.as_ref().filter(|(at, times, _)| *at == text && times.contains(count)).map(|it| it.2);
        *count += 1;
        let error = |code: &str| Bytes::from(format!("<Error><Code>{code}</Code></Error>"));
        let (status, content) = match (fault, method.as_str()) {
            (Some(Fault::GatewayNotFound), _) => (404, "404 page not found".into()),
            (Some(Fault::NoSuchKey), _) => (404, error("NoSuchKey")),
            (Some(Fault::ErrorWithSuccess), _) => (200, error("InternalError")),
            (Some(Fault::Refuses(status, code)), _) => (status, error(code)),
            (Some(Fault::EmptyBody), _) => (200, Bytes::new()),
            (_, "PUT") => {
                self.objects.insert(key, body);
                (200, Bytes::new())
            }
            (_, "DELETE") => {
                self.objects.remove(&key);
                (204, Bytes::new())
            }
            _ if key.is_empty() => (200, self.page(&query, fault).into()),
            _ => self.objects.get(&key).map_or_else(|| (404, error("NoSuchKey")), |found| (200, found.clone())),
        };
        (status, if fault == Some(Fault::HalfBody) { content.slice(..content.len() / 2) } else { content })
    }

    fn page(&self, query: &str, fault: Option<Fault>) -> String {
        let page_len = if self.has_long_pages { 1_000 } else { PAGE_LEN };
        let parameter = |name: &str| query.split('&').find_map(|it| it.strip_prefix(name)).unwrap_or_default();
        let (prefix, after) = (parameter("prefix="), parameter("continuation-token="));
        let found = self.objects.iter().filter(|(key, _)| key.starts_with(prefix) && key.as_str() > after);
        let found: Vec<_> = found.filter(|_| fault != Some(Fault::EmptyListing)).collect();
        let mut text = format!("<IsTruncated>{}</IsTruncated>", found.len() > page_len);
        if found.len() > page_len && fault != Some(Fault::NoContinuation) {
            text += &format!("<NextContinuationToken>{}</NextContinuationToken>", found[page_len - 1].0);
        }
        for (_, (key, content)) in
            found.iter().take(page_len).enumerate().filter(|it| fault != Some(Fault::Omits(it.0)))
        {
            let (size, modified) = (content.len(), "<LastModified>2026-01-01T00:00:00Z</LastModified>");
            text += &format!("<Contents><Key>{key}</Key><Size>{size}</Size>{modified}</Contents>");
        }
        format!("<ListBucketResult>{text}</ListBucketResult>")
    }
}

impl HttpConnector for Server {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Server {
    fn call<'this, 'future>(&'this self, request: HttpRequest) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'this: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let body = object_store::client::HttpResponseBody::new(body).bytes().await?;
            let checksum = data_encoding::BASE64.encode(&Md5::digest(&body));
            let has_checksum = head.headers.get("content-md5").is_some_and(|given| *given == checksum);
            let is_refused = self.0.lock().has_object_lock && head.method == Method::PUT && !has_checksum;
            let (status, content) = match is_refused {
                true => (400, "<Error><Code>InvalidRequest</Code></Error>".into()),
                false => self.0.lock().respond(&head.method, &head.uri, body),
            };
            let (mut response, mut content) = (hyper::Response::builder().status(status), content);
            let range =
                head.headers.get("range").and_then(|it| it.to_str().ok()?.strip_prefix("bytes=")?.split_once('-'));
            if let Some((first, last)) = range.filter(|_| status == 200 && !content.is_empty()) {
                let last = last.parse::<usize>().unwrap().min(content.len() - 1);
                let first = first.parse::<usize>().unwrap().min(last);
                response = response.header("content-range", format!("bytes {first}-{last}/{}", content.len()));
                content = content.slice(first..=last);
            }
            let response = response.header("content-length", content.len());
            let response = response.header("etag", "0").header("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT");
            Ok(response.body(content.into()).unwrap())
        })
    }
}

/// A series with the snapshots `a` to `d`, each of which has a pack of its own.
struct Scene {
    runtime: Runtime,
    key: Key,
    objects: Objects,
}

impl Scene {
    fn new() -> Self {
        let mut scene = Self { runtime: Runtime::new().unwrap(), key: Key::generate(), objects: Objects::new() };
        let ((server, bucket), mut volume) = (scene.open(), Volume::new());
        bucket.client.put(&bucket.key_path(), "key".into()).unwrap();
        for (seed, id) in (0..).zip(["a", "b", "c", "d"]) {
            fs::write(volume.at("db"), noise(seed, 2_000)).unwrap();
            let (written, _) = volume.snapshot();
            upload(&bucket.series(SERIES), id, &*volume.store, &written);
        }
        scene.objects = server.0.lock().objects.clone();
        scene
    }

    fn open(&self) -> (Server, Bucket) {
        let _inside = self.runtime.enter();
        let server = Server(Arc::new(Mutex::new(State { objects: self.objects.clone(), ..State::default() })));
        let location = Location::parse("s3://bucket", Some("http://127.0.0.1:1"), None).unwrap();
        let credentials = Credentials { access_key: "id".to_owned().into(), secret_key: "key".to_owned().into() };
        let retry_after = Duration::from_micros(1)..Duration::from_micros(10);
        let client = Client::through(server.clone(), &location, &credentials, retry_after);
        (server, Bucket { client: client.unwrap(), key: self.key.clone() })
    }

    /// Runs `action` with each fault at each of its requests, and asserts that it deletes no more than without a fault.
    /// `is_lasting` gives the wrong response to all repetitions of the request. Returns the number of deleted objects.
    fn survives(&self, is_lasting: bool, action: impl Fn(&Bucket)) -> usize {
        let (server, bucket) = self.open();
        action(&bucket);
        let State { objects: needed, seen, .. } = std::mem::take(&mut *server.0.lock());
        for (request, count) in seen {
            let times: Vec<_> = (0..count).map(|time| time..if is_lasting { usize::MAX } else { time + 1 }).collect();
            let faults = if request.contains("list-type") { &FAULTS[..] } else { &FAULTS[..5] };
            for (times, fault) in times.iter().flat_map(|times| faults.iter().map(move |fault| (times, *fault))) {
                let (server, bucket) = self.open();
                server.0.lock().fault = Some((request.clone(), times.clone(), fault));
                action(&bucket);
                let left = &server.0.lock().objects;
                let lost: Vec<_> = needed.keys().filter(|key| !left.contains_key(*key)).collect();
                assert!(lost.is_empty(), "{fault:?} at {times:?} of `{request}` has deleted {lost:?}");
            }
        }
        self.objects.len() - needed.len()
    }

    fn remove_label(&mut self, id: &str) {
        self.objects.remove(&format!("snapshots/{}/{id}", self.key.hide(SERIES))).unwrap();
    }
}

fn ids<const N: usize>(ids: [&str; N]) -> BTreeSet<String> {
    ids.map(str::to_owned).into()
}

#[test]
fn one_wrong_response_harms_no_snapshot_even_if_the_catalog_does_not_know_it() {
    let delete = |bucket: &Bucket| {
        let series = bucket.series(SERIES);
        let _ = series.forget_own("a", &KEY.clone().into()).and_then(|_| series.prune(BTreeSet::new));
    };
    assert!(Scene::new().survives(false, delete) >= 3, "the label, the root and a pack");
}

#[test]
fn a_lasting_wrong_response_harms_no_snapshot_of_the_catalog() {
    let mut scene = Scene::new();
    scene.remove_label("a");
    let prune = |bucket: &Bucket| drop(bucket.prune(|| [(SERIES.to_owned(), ids(["b", "c", "d"]))].into()));
    assert!(scene.survives(true, prune) >= 2);
}

#[test]
fn one_wrong_response_hides_neither_an_upload_nor_another_cluster() {
    let mut scene = Scene::new();
    scene.remove_label("d");
    scene.objects.insert(format!("locks/{}/1.upload", scene.key.hide(SERIES)), "lock".into());
    let delete = |bucket: &Bucket| {
        let series = bucket.series(SERIES);
        let _ = series.forget_own("a", &Key::generate().into()).and_then(|_| series.prune(BTreeSet::new));
    };
    assert_eq!(scene.survives(false, delete), 0);
}

#[test]
fn one_wrong_response_does_not_shorten_the_list_of_snapshots() {
    let list = |bucket: &Bucket| assert_eq!(bucket.series(SERIES).snapshots().map_or(4, |found| found.len()), 4);
    Scene::new().survives(false, list);
}

#[test]
fn a_missing_snapshot_blocks_the_pruning_of_its_series_only() {
    let mut scene = Scene::new();
    scene.remove_label("a");
    let unused = format!("packs/zzz/{}", BlobHash::of(b"unused"));
    scene.objects.insert(unused.clone(), "unused".into());
    let (server, bucket) = scene.open();
    let pruned = bucket.prune(|| [(SERIES.to_owned(), ids(["a"]))].into());
    assert!(matches!(pruned, Err(Error::NotPruned { id, .. }) if id == "a"));
    scene.objects.remove(&unused);
    assert_eq!(server.0.lock().objects, scene.objects);
}

#[test]
fn an_upload_outlasts_temporary_errors_and_is_never_reported_without_its_label() {
    let scene = Scene::new();
    let label = format!("snapshots/{}/a", scene.key.hide(SERIES));
    let temporary = [(400, "RequestTimeout"), (409, "OperationAborted"), (307, "TemporaryRedirect"), (503, "SlowDown")];
    let temporary = temporary.map(|(status, code)| Fault::Refuses(status, code)).into_iter();
    for fault in temporary.chain([Fault::ErrorWithSuccess, Fault::EmptyBody]) {
        let (server, bucket) = scene.open();
        let (series, snapshot) = (bucket.series(SERIES), bucket.series(SERIES).open("a").unwrap());
        server.0.lock().objects.remove(&label);
        server.0.lock().fault = Some((format!("PUT {label}"), 0..20, fault));
        let is_stored = series.repair("a", &snapshot, (Wall(0), 0), Vec::new()).is_ok();
        assert_eq!(is_stored, fault != Fault::EmptyBody, "{fault:?}");
        assert_eq!(server.0.lock().objects.contains_key(&label), is_stored, "{fault:?}");
    }
}

#[test]
fn a_bucket_with_object_lock_gets_checksums() {
    let scene = Scene::new();
    let (server, bucket) = scene.open();
    server.0.lock().has_object_lock = true;
    bucket.client.put("object", "content".into()).unwrap();
    assert_eq!(server.0.lock().objects["object"], "content");
}

#[test]
fn an_object_that_the_server_refuses_to_send_is_not_damaged() {
    let scene = Scene::new();
    let (server, bucket) = scene.open();
    let root = bucket.series(SERIES).label("a").unwrap().root.hash;
    let request = format!("GET packs/{}/{root}", scene.key.hide(SERIES));
    server.0.lock().fault = Some((request, 0..usize::MAX, Fault::Refuses(403, "InvalidObjectState")));
    assert!(matches!(bucket.series(SERIES).open("a"), Err(Error::Bucket { .. })));
    assert_eq!(server.0.lock().objects, scene.objects);
}

#[test]
fn the_requests_to_delete_half_of_the_snapshots_grow_in_proportion_to_their_number() {
    let requests = |count: usize| {
        let (scene, mut volume) = (Scene::new(), Volume::new());
        let (server, bucket) = scene.open();
        server.0.lock().has_long_pages = true;
        let (series, ids): (_, Vec<String>) = (bucket.series("many"), (0..count).map(|id| id.to_string()).collect());
        for (seed, id) in (0..).zip(&ids) {
            fs::write(volume.at("db"), noise(seed, 200)).unwrap();
            let (written, _) = volume.snapshot();
            upload(&series, id, &*volume.store, &written);
        }
        server.0.lock().seen.clear();
        ids[..count / 2].iter().for_each(|id| assert!(series.forget_own(id, &KEY.clone().into()).unwrap()));
        assert!(series.prune(BTreeSet::new).unwrap().bytes > 0);
        server.0.lock().seen.values().sum::<usize>()
    };
    let (few, many) = (requests(50), requests(200));
    assert!(many <= 4 * few, "{few} and {many}");
}
