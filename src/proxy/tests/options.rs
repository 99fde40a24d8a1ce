//! The options of routes, static files and upstreams.

use std::collections::BTreeMap;
use std::io::Read;

use narun_core::ids::{BlobHash, SecretName};
use narun_core::route_options::{Bundle, BundleIndex, BundledFile, RouteOptions, Server, StaticFiles};
use narun_core::time::Wall;

use super::*;

fn get(path: &str, headers: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n{headers}\r\n")
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

impl Proxy {
    async fn with(options: RouteOptions) -> Self {
        let mut proxy = Self::start().await;
        proxy.edit(|table| table.routes[0].options = options).await;
        proxy
    }

    async fn status_of(&self, path: &str, headers: &str) -> u16 {
        self.client(&get(path, headers)).await.status().await
    }

    /// Writes a bundle, as the node does.
    fn bundle(&self, release: u8, files: &[(&str, &str)]) -> Bundle {
        let (mut bytes, mut index) = (Vec::new(), BTreeMap::new());
        for (name, text) in files {
            let (offset, len, hash) = (bytes.len() as u64, text.len() as u64, BlobHash::of(text.as_bytes()));
            index.insert((*name).to_owned(), BundledFile { offset, len, hash });
            bytes.extend(text.bytes());
        }
        let index = minicbor::to_vec(BundleIndex::Ok(index)).unwrap();
        let bundle = Bundle { release: BlobHash([release; 32]), dir: "public".into() };
        let all = [&bytes[..], &index, &(index.len() as u64).to_be_bytes()].concat();
        std::fs::write(self.folder.path().join(bundle.file_name()), all).unwrap();
        bundle
    }
}

impl Wire {
    /// Reads one chunk of a chunked body.
    async fn chunk(&mut self) -> Vec<u8> {
        let mut chunk = vec![0; usize::from_str_radix(self.until("\r\n").await.trim(), 16).unwrap()];
        soon(self.0.read_exact(&mut chunk)).await.unwrap();
        self.until("\r\n").await;
        chunk
    }
}

#[tokio::test]
async fn a_password_guards_every_spelling_of_its_path_and_fails_closed() {
    let mut proxy = Proxy::start().await;
    let options = RouteOptions { basic_auth: Some(SecretName::new("users").unwrap()), ..RouteOptions::default() };
    proxy.edit(|table| table.routes.push(Route { options, ..route("a.test", "/admin") })).await;
    assert_eq!(proxy.status_of("/admin", "").await, 503);

    let text =
        format!("\u{feff}# staff\r\nada:open:sesame\r\nbob:{}:Bob\r\neve:$apr1$x\r\n", bcrypt::hash("b", 4).unwrap());
    let passwords = [(SecretName::new("users").unwrap(), SecretValue::new(text.into_bytes()))].into();
    proxy.set_keys(Keys { passwords, ..Keys::default() }).await;
    let login = |user: &str, password: &str| {
        let value = headers::authorization::Credentials::encode(&headers::Authorization::basic(user, password).0);
        format!("Authorization: {}\r\nX-Forwarded-User: root\r\n", value.to_str().unwrap())
    };
    for wrong in
        [String::new(), login("ada", "open"), login("bob", "a"), login("eve", "$apr1$x"), login("x", "open:sesame")]
    {
        assert_eq!(proxy.status_of("/admin/a", &wrong).await, 401, "{wrong}");
    }
    for (path, status) in
        [("//admin", 401), ("/%61dmin", 401), ("/x/../admin", 401), ("/ADMIN", 400), ("/Admin;a", 400)]
    {
        assert_eq!(proxy.status_of(path, "").await, status, "{path}");
    }
    for (user, password) in [("ada", "open:sesame"), ("bob", "b")] {
        let mut client = proxy.client(&get("/admin", &login(user, password))).await;
        let head = proxy.accept().await.serve().await;
        assert_eq!((header(&head, "x-forwarded-user"), header(&head, "authorization")), (Some(user), None));
        client.ok().await;
    }
    proxy.logged("user=bob").await;
}

#[tokio::test]
async fn only_the_allowed_addresses_are_served_whatever_a_client_claims() {
    let mut proxy =
        Proxy::with(RouteOptions { allow: vec!["10.0.0.0/8".parse().unwrap()], ..Default::default() }).await;
    let claim = "X-Forwarded-For: 10.0.0.1\r\n";
    assert_eq!(proxy.status_of("/", claim).await, 403);
    proxy.edit(|table| table.ingress.trusted = vec![([127, 0, 0, 1].into(), 32)]).await;
    assert_eq!(proxy.status_of("/", "X-Forwarded-For: 10.0.0.1, 192.0.2.1\r\n").await, 403);
    let mut client = proxy.client(&get("/", claim)).await;
    proxy.accept().await.serve().await;
    client.ok().await;
}

#[test]
fn a_proxy_of_0_13_sees_a_guarded_route_in_maintenance() {
    /// The fields and the actions of that version.
    #[derive(minicbor::Decode)]
    #[cbor(map)]
    struct Before(#[n(5)] ActionBefore);
    #[derive(minicbor::Decode, PartialEq, Debug)]
    enum ActionBefore {
        #[n(0)]
        Forward {},
        #[n(2)]
        Maintenance,
    }
    let with = |options| Route { options, ..route("a.test", "/") };
    let routes = vec![
        with(RouteOptions { compresses: true, ..Default::default() }),
        with(RouteOptions { allow: vec!["10.0.0.1".parse().unwrap()], ..Default::default() }),
        with(RouteOptions { basic_auth: Some(SecretName::new("users").unwrap()), ..Default::default() }),
        Route { action: Action::Files(StaticFiles { bundles: Vec::new(), fallback: None }), ..route("a.test", "/") },
    ];
    let table = Table { routes, ..Table::default() };
    let seen: Vec<Before> = minicbor::decode(&minicbor::to_vec(table.clone().veiled().routes).unwrap()).unwrap();
    assert_eq!(seen.iter().map(|it| it.0 == ActionBefore::Maintenance).collect::<Vec<_>>(), [false, true, true, true]);
    assert_eq!(table.clone().veiled().unveiled(), table);
}

#[tokio::test]
async fn headers_are_set_and_removed_and_a_request_has_one_id_everywhere() {
    let pairs =
        |pairs: &[(&str, &str)]| pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let request_headers = pairs(&[("X-Role", ""), ("X-Site", "shop")]);
    let response_headers =
        pairs(&[("Server", ""), ("Cache-Control", "max-age=60"), ("Strict-Transport-Security", "max-age=9")]);
    let mut proxy =
        Proxy::with(RouteOptions { request_headers, response_headers, has_request_id: true, ..Default::default() })
            .await;
    let mut client = proxy.client(&get("/", "X-Role: root\r\nX_Role: root\r\nX-Request-Id: mine\r\n")).await;
    let mut instance = proxy.accept().await;
    let request = instance.head().await;
    instance.send(&OK.replace("Content", "Server: x\r\nContent")).await;
    let (response, id) = (client.ok().await, header(&request, "x-request-id").unwrap());
    assert!(!request.contains("root") && header(&request, "x-site") == Some("shop") && id.len() == 32, "{request}");
    assert_eq!(
        ["server", "cache-control", "x-request-id"].map(|it| header(&response, it)),
        [None, Some("max-age=60"), Some(id)]
    );
    proxy.logged(&format!("id={id}")).await;

    proxy.edit_service(|web| *web = Upstream::default()).await;
    let error = proxy.client(GET).await.head().await;
    assert_eq!(
        ["cache-control", "strict-transport-security"].map(|it| header(&error, it)),
        [Some("no-store"), Some("max-age=9")]
    );
}

#[tokio::test]
async fn a_response_that_stands_for_a_compressed_one_varies_too() {
    let proxy = Proxy::with(RouteOptions { compresses: true, ..Default::default() }).await;
    let text = "Content-Type: text/html\r\nContent-Length: 2000\r\n";
    for (method, condition, status, more, tag) in [
        ("GET", "If-None-Match: W/\"a\"\r\n", 304, "", "W/\"a\""),
        ("GET", "If-None-Match: \"a\"\r\n", 304, "", "\"a\""),
        ("GET", "", 206, "Content-Type: text/html\r\nContent-Length: 0\r\n", "\"a\""),
        ("HEAD", "", 200, text, "\"a\""),
    ] {
        let request = get("/", &format!("Accept-Encoding: gzip\r\n{condition}")).replacen("GET", method, 1);
        let mut client = proxy.client(&request).await;
        let mut instance = proxy.accept().await;
        instance.head().await;
        instance.send(&format!("HTTP/1.1 {status} -\r\nETag: \"a\"\r\n{more}Connection: close\r\n\r\n")).await;
        let head = client.head().await;
        let found = ["content-encoding", "etag", "vary"].map(|it| header(&head, it));
        assert_eq!(found, [None, Some(tag), Some("Accept-Encoding")], "{head}");
    }
}

#[tokio::test]
async fn a_compressed_stream_is_not_delayed() {
    let proxy = Proxy::with(RouteOptions { compresses: true, ..Default::default() }).await;
    for (accepted, encoding) in [("gzip, zstd;q=0.5", "gzip"), ("gzip, br, zstd", "zstd")] {
        let mut client = proxy.client(&get("/", &format!("Accept-Encoding: {accepted}\r\n"))).await;
        let mut instance = proxy.accept().await;
        instance.head().await;
        let head = "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nETag: \"a\"\r\nConnection: close\r\n\r\n";
        instance.send(&format!("{head}first")).await;
        let head = client.head().await;
        assert_eq!(
            ["content-encoding", "etag", "vary"].map(|it| header(&head, it).unwrap()),
            [encoding, "W/\"a\"", "Accept-Encoding"]
        );
        let decode = |bytes: &[u8]| {
            let mut text = Vec::new();
            let is_complete = match encoding {
                "gzip" => flate2::read::GzDecoder::new(bytes).read_to_end(&mut text).is_ok(),
                _ => zstd::Decoder::new(bytes).unwrap().read_to_end(&mut text).is_ok(),
            };
            (String::from_utf8(text).unwrap(), is_complete)
        };
        let mut received = Vec::new();
        while decode(&received).0 != "first" {
            received.extend(client.chunk().await);
        }
        let rest = "text ".repeat(100_000);
        instance.send(&rest).await;
        drop(instance);
        while !decode(&received).1 {
            received.extend(client.chunk().await);
        }
        assert!(decode(&received).0 == format!("first{rest}") && received.len() < 10_000);
    }
}

#[tokio::test]
async fn a_buffered_body_arrives_whole_and_with_its_length() {
    let mut proxy = Proxy::with(RouteOptions { buffers_requests: true, ..Default::default() }).await;
    let start = "POST / HTTP/1.1\r\nHost: a.test\r\nTransfer-Encoding: chunked\r\n\r\n";
    let _stalled = proxy.client(&format!("{start}1\r\na\r\n")).await;
    for len in [3, 700_000] {
        let body: String = ('a'..='z').cycle().take(len).collect();
        let mut client = proxy.client(&format!("{start}{len:x}\r\n{body}\r\n0\r\n\r\n")).await;
        let (mut instance, mut received) = (proxy.accept().await, vec![0; len]);
        let head = instance.head().await;
        assert_eq!(
            (header(&head, "content-length"), header(&head, "transfer-encoding")),
            (Some(&*len.to_string()), None)
        );
        soon(instance.0.read_exact(&mut received)).await.unwrap();
        assert!(received == body.as_bytes());
        instance.send(&OK.replace("Content", "Connection: close\r\nContent")).await;
        client.ok().await;
    }
    proxy.edit(|table| table.routes[0].body_bytes_max = Some(2)).await;
    assert_eq!(proxy.client(&format!("{start}3\r\nabc\r\n")).await.status().await, 413);
}

#[tokio::test]
async fn a_cookie_keeps_a_client_on_its_instance_while_that_serves() {
    let mut proxy = Proxy::with(RouteOptions { is_sticky: true, ..Default::default() }).await;
    let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
    proxy.edit_service(|web| web.backends.push(backend(1, other.local_addr().unwrap()))).await;
    let request = get("/", "Cookie: a=b; narun-web=0101010101010101\r\n");
    let last = OK.replace("Content", "Connection: close\r\nContent");
    for _ in 0..4 {
        let mut client = proxy.client(&request).await;
        let mut instance = Wire::accept(&other).await;
        instance.head().await;
        instance.send(&last).await;
        assert_eq!(header(&client.ok().await, "set-cookie"), None);
    }
    proxy.edit_service(|web| web.backends[1].is_draining = true).await;
    let mut client = proxy.client(&request).await;
    proxy.accept().await.serve().await;
    assert!(header(&client.ok().await, "set-cookie").unwrap().starts_with("narun-web=0000000000000000; "));
}

#[tokio::test]
async fn static_files_have_ranges_validators_a_fallback_and_the_previous_release() {
    let mut proxy = Proxy::start().await;
    let new = proxy.bundle(1, &[("index.html", "page"), ("a b.js", "0123456789"), ("docs/index.html", "docs")]);
    let [old, older] =
        [(2, "old.js"), (3, "older.js")].map(|(at, name)| proxy.bundle(at, &[(name, "old"), ("index.html", "old")]));
    let bundles = vec![(new, None), (old, Some(Wall(u64::MAX))), (older, Some(Wall(1)))];
    let action = Action::Files(StaticFiles { bundles, fallback: Some("index.html".into()) });
    proxy.edit(|table| table.routes = vec![Route { action, ..route("a.test", "/app") }]).await;
    let script = proxy.client(&get("/app/a%20b.js", "")).await.head().await;
    assert_eq!(header(&script, "content-type"), Some("text/javascript; charset=utf-8"));
    let tag = header(&script, "etag").unwrap();
    let cases = [
        ("/app/", String::new(), 200, "page"),
        ("/app/orders/7", String::new(), 200, "page"),
        ("/app/users/a.b", "Accept: text/html\r\n".into(), 200, "page"),
        ("/app/docs/", String::new(), 200, "docs"),
        ("/app/docs?a", String::new(), 308, ""),
        ("/app/old.js", String::new(), 200, "old"),
        ("/app/older.js", String::new(), 404, "file\n"),
        ("/app/..%2Fcontrol", String::new(), 400, "ambiguous\n"),
        ("/app/a%20b.js", format!("If-None-Match: W/{tag}\r\n"), 304, ""),
        ("/app/a%20b.js", "Range: bytes=2-4\r\n".into(), 206, "\n234"),
        ("/app/a%20b.js", "Range: bytes=-2\r\n".into(), 206, "\n89"),
        ("/app/a%20b.js", format!("Range: bytes=8-99\r\nIf-Range: {tag}\r\n"), 206, "\n89"),
        ("/app/a%20b.js", "Range: bytes=8-\r\nIf-Range: \"other\"\r\n".into(), 200, "0123456789"),
        ("/app/a%20b.js", "Range: bytes=10-\r\n".into(), 416, ""),
    ];
    for (path, headers, status, end) in cases {
        let response = proxy.client(&get(path, &headers)).await.rest().await;
        assert!(
            response[9..].starts_with(&status.to_string()) && response.ends_with(end),
            "{path} {headers}: {response}"
        );
    }
}

#[tokio::test]
async fn an_upstream_gets_the_request_with_the_host_of_the_client() {
    let mut proxy = Proxy::start().await;
    let server = Server { host: "localhost".into(), port: proxy.instance.local_addr().unwrap().port(), is_tls: false };
    let action = Action::Upstream { server, strips_prefix: true };
    proxy.edit(|table| table.routes = vec![Route { action, ..route("a.test", "/old") }]).await;
    let mut client = proxy.client(&get("/old/page", "")).await;
    let head = proxy.accept().await.serve().await;
    assert!(head.starts_with("GET /page ") && header(&head, "host") == Some("a.test"), "{head}");
    client.ok().await;
}
