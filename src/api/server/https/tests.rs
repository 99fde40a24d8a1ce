//! Tests of the HTTPS listener with real connections and a fake engine.

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

use tokio::io::AsyncReadExt;
use tokio::sync::oneshot;

use narun_client::{Client, ClientError, Remote};
use narun_core::ids::{ClusterId, NodeKey};
use narun_core::refusal::Refusal;
use narun_core::time::Wall;
use narun_crdt::access::{Bearer, Right, Token};
use narun_engine::effect::Response;
use narun_engine::input::Request;
use narun_engine::view::{TokenView, View};

use super::tls::Files;
use super::*;
use crate::server::routes::routes;
use crate::testing::{Api, revised, view};

/// A listener on loopback, with one token for each role.
struct Open {
    api: Api,
    address: SocketAddr,
    /// Dropping this stops the listener.
    _end: oneshot::Sender<()>,
}

fn willing(request: &Request) -> Result<Response, Refusal> {
    match request {
        Request::Prove => Ok(Response::MembershipProof(Vec::new())),
        _ => revised(request),
    }
}

fn bearer(right: Right) -> Bearer {
    Bearer { cluster: ClusterId([2; 32]), secret: [right as u8 + 1; 32] }
}

fn now() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap()
}

impl Open {
    async fn open() -> Self {
        let token = |right: Right| TokenView {
            id: bearer(right).id(),
            token: Token {
                hash: *blake3::hash(&bearer(right).secret).as_bytes(),
                right,
                holder: right.word().to_owned(),
                run_as: BTreeSet::from(["app".to_owned()]),
                created: Wall(1),
                expires: Wall(now() + 60_000),
                author: NodeKey([1; 32]),
                scope: BTreeSet::new(),
                allow: BTreeSet::new(),
                rule: None,
                limits: Default::default(),
            },
        };
        let mut tokens = Right::ALL.map(token).to_vec();
        tokens.sort_by(|one, other| one.id.cmp(&other.id));
        let api = Api::start(View { tokens: tokens.into(), ..view() }, willing).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let tls = Tls::own(
            Files { certificate: api.dir.path().join("crt"), key: api.dir.path().join("key") },
            vec!["localhost".to_owned()],
        )
        .unwrap();
        let https = HttpsListener { listener, tls, allows_plain: false, proxies: Proxies::default() };
        let (end, ended) = oneshot::channel::<()>();
        tokio::spawn(serve(https, api.state.clone(), async { drop(ended.await) }));
        Self { api, address, _end: end }
    }

    /// Sends a plain HTTP request and returns the response status.
    async fn ask(&self, method: &str, path: &str, token: &str) -> u16 {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let text =
            format!("{method} {path} HTTP/1.1\r\nhost: n\r\nconnection: close\r\n{token}content-length: 0\r\n\r\n");
        stream.write_all(text.as_bytes()).await.unwrap();
        let mut head = [0; 12];
        stream.read_exact(&mut head).await.unwrap();
        std::str::from_utf8(&head[9..]).unwrap().parse().unwrap()
    }
}

fn header(token: impl std::fmt::Display) -> String {
    format!("authorization: Bearer {token}\r\n")
}

#[tokio::test]
async fn each_role_may_use_what_it_should() {
    let open = Open::open().await;
    for route in routes() {
        let path: Vec<&str> =
            route.path.split('/').map(|part| if part.starts_with('{') { "abab" } else { part }).collect();
        let (method, path) = (route.method.as_str(), path.join("/"));
        // Only the status line is read, so streams and long polls do not block.
        let Some(needed) = route.rule.right() else {
            assert_ne!(open.ask(method, &path, "").await, 401, "{path}");
            continue;
        };
        assert_eq!(open.ask(method, &path, "").await, 401, "{method} {path} without a token");
        for right in Right::ALL {
            let status = open.ask(method, &path, &header(bearer(right))).await;
            assert_ne!(status, 401, "{method} {path} for {right:?}");
            if !right.covers(needed) {
                assert_eq!(status, 403, "{method} {path} for {right:?}");
            }
        }
    }
    assert_eq!(open.ask("GET", "/v1/nothing", "").await, 401, "nobody learns what there is");
}

#[tokio::test]
async fn only_good_tokens_count() {
    let open = Open::open().await;
    let good = bearer(Right::Read);
    for (token, status) in [
        (header(&good), 200),
        (format!("authorization: bearer {good}\r\n"), 200),
        (format!("authorization: Basic {good}\r\n"), 401),
        (header("nonsense"), 401),
        (header(Bearer { cluster: ClusterId([9; 32]), ..good.clone() }), 401),
        (header(Bearer { secret: [77; 32], ..good.clone() }), 401),
    ] {
        assert_eq!(open.ask("GET", "/v1/version", &token).await, status, "{token}");
    }
    open.api.view.send_modify(|view| {
        let view = Arc::make_mut(view);
        let tokens = Arc::make_mut(&mut view.tokens);
        tokens.iter_mut().for_each(|one| one.token.expires = Wall(now()));
    });
    assert_eq!(open.ask("GET", "/v1/version", &header(&good)).await, 401, "its time is over");
    // Repeated failures are rate-limited, but other requests still succeed.
    let mut last = 0;
    for _ in 0..25 {
        last = open.ask("GET", "/v1/version", &header("nonsense")).await;
    }
    assert_eq!(last, 429);
    assert_eq!(open.ask("GET", "/health", "").await, 200);
}

#[tokio::test]
async fn idle_callers_keep_nobody_out() {
    // Both ends of each connection are in this process, so raise the file descriptor limit.
    narun_node::host::prepare_process().unwrap();
    let open = Open::open().await;
    let mut idle = Vec::new();
    for _ in 0..1_100 {
        idle.push(TcpStream::connect(open.address).await.unwrap());
    }
    assert_eq!(open.ask("GET", "/v1/version", &header(bearer(Right::Read))).await, 200);
    let mut text = String::new();
    idle[0].read_to_string(&mut text).await.unwrap();
    assert!(text.is_empty(), "the first has made room");
}

#[tokio::test]
async fn the_client_shows_its_token_to_its_cluster_alone() {
    let open = Open::open().await;
    let url = format!("https://{}", open.address);
    let client = |bearer| Client::remote(Remote::new(&url, bearer).unwrap(), Duration::from_secs(20));
    // The fake's cluster ID does not match its founding record, so its identity proof fails.
    let error = client(bearer(Right::Read)).version().await.unwrap_err();
    assert!(matches!(&error, ClientError::Untrusted { why, .. } if why.contains("another cluster")), "{error}");
}

#[tokio::test]
async fn an_early_refusal_reaches_a_client_that_sends_its_whole_body_first() {
    let open = Open::open().await;
    // More than the sockets can buffer.
    let body = "x".repeat(32 << 20);
    let request = format!("POST /v1/nothing HTTP/1.1\r\nhost: n\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let mut stream = TcpStream::connect(open.address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 401"), "{response}");
    assert_eq!(open.api.raw(&request).await.0, 404, "on the local socket");
}
