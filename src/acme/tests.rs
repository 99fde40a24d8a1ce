//! Tests against a scripted CA, for responses that Pebble does not give.

use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use parking_lot::Mutex;
use rcgen::{CertificateParams, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use narun_crdt::certificate::{Method, Settings};

use super::*;

/// A status, further header lines and a body, for a path and the payload of its request.
type Script = fn(&str, &Value) -> (u16, &'static str, Value);

struct Fixture {
    vault: Vault,
    account: Account,
    /// The payloads of all new orders.
    orders: Arc<Mutex<Vec<Value>>>,
}

/// Starts a CA on loopback, and creates an account there.
async fn fixture(script: Script) -> Fixture {
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let acceptor = TlsAcceptor::from(Arc::new(config.with_single_cert(vec![own.cert.der().clone()], key).unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = format!("https://{}", listener.local_addr().unwrap());
    let settings =
        Settings { directory: Some(format!("{base}/directory")), root: Some(own.cert.pem()), ..Settings::default() };
    let orders = Arc::<Mutex<Vec<Value>>>::default();
    let seen = orders.clone();
    tokio::spawn(async move {
        loop {
            let mut stream = BufReader::new(acceptor.accept(listener.accept().await.unwrap().0).await.unwrap());
            let mut head = String::new();
            while stream.read_line(&mut head).await.unwrap() > "\r\n".len() {}
            let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; len.unwrap_or(0)];
            stream.read_exact(&mut body).await.unwrap();
            let signed: Value = serde_json::from_slice(&body).unwrap_or_default();
            let payload = BASE64URL_NOPAD.decode(signed["payload"].as_str().unwrap_or_default().as_bytes()).unwrap();
            let payload: Value = serde_json::from_slice(&payload).unwrap_or_default();
            let path = head.split(' ').nth(1).unwrap();
            seen.lock().extend((path == "/order").then(|| payload.clone()));
            let directory = json!({
                "newNonce": "BASE/nonce", "newAccount": "BASE/account", "newOrder": "BASE/order",
                "renewalInfo": "BASE/window",
            });
            let (status, headers, body) = match path {
                "/directory" => (200, "", directory),
                "/nonce" | "/account" => (200, "", json!({ "status": "valid" })),
                _ => script(path, &payload),
            };
            let body = body.to_string().replace("BASE", &base);
            let headers = format!("{headers}Replay-Nonce: n\r\nLocation: {base}{path}\r\n");
            let response = format!("HTTP/1.1 {status} X\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
            stream.write_all(response.as_bytes()).await.unwrap();
            let _ = stream.shutdown().await;
        }
    });
    let vault = Vault::generate();
    let key = NewKey { name: settings.account(), version: 1, recipients: vec![vault.recipient().to_owned()] };
    let outcome =
        run(&vault, &Connections::default(), Task::Register { settings: settings.clone(), external_key: None, key })
            .await;
    let Outcome::Key(bytes) = outcome else { panic!("{outcome:?}") };
    let credentials = Sealed { name: settings.account(), version: 1, bytes };
    Fixture { vault, account: Account { settings, credentials }, orders }
}

impl Fixture {
    async fn place(&self, replaces: Option<String>) -> Outcome {
        let (account, host) = (self.account.clone(), "shop.test".to_owned());
        run(&self.vault, &Connections::default(), Task::Place { account, host, method: Method::Http01, replaces }).await
    }
}

/// A certificate with the serial number 0x87.
fn chain() -> String {
    let mut params = CertificateParams::new(["shop.test".to_owned()]).unwrap();
    (params.use_authority_key_identifier_extension, params.serial_number) = (true, Some(vec![0x87].into()));
    params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem()
}

fn problem(kind: &str) -> Value {
    json!({ "type": format!("urn:ietf:params:acme:error:{kind}"), "detail": "no\n\u{1b}[31mmore" })
}

#[tokio::test]
async fn errors_keep_their_cause_and_retry_after() {
    let cases: [(Script, _, _); 4] = [
        (|_, _| (429, "Retry-After: 7200\r\n", problem("rateLimited")), Cause::RateLimited, Some(7_200)),
        (|_, _| (503, "Retry-After: 60\r\n", json!("maintenance")), Cause::Unavailable, Some(60)),
        (|_, _| (400, "", problem("accountDoesNotExist")), Cause::UnknownAccount, None),
        (|_, _| (400, "", problem("rejectedIdentifier")), Cause::Rejected, None),
    ];
    for (script, cause, seconds) in cases {
        let Outcome::Failed(error) = fixture(script).await.place(None).await else { panic!("no error") };
        assert_eq!((error.cause, error.retry_after), (cause, seconds.map(Duration::from_secs)), "{error:?}");
        assert!(!error.message.contains(char::is_control), "{error:?}");
    }
}

#[tokio::test]
async fn an_order_that_cannot_replace_a_certificate_is_placed_as_a_new_one() {
    let fixture = fixture(|path, payload| match (path, payload.get("replaces")) {
        ("/order", Some(_)) => (409, "", problem("alreadyReplaced")),
        ("/order", None) => {
            (201, "", json!({ "status": "pending", "authorizations": ["BASE/authz"], "finalize": "BASE/finalize" }))
        }
        _ => {
            let offered = json!({ "type": "tls-alpn-01", "url": "BASE/challenge", "token": "t", "status": "pending" });
            let identifier = json!({ "type": "dns", "value": "shop.test" });
            (200, "", json!({ "identifier": identifier, "status": "pending", "challenges": [offered] }))
        }
    })
    .await;
    let outcome = fixture.place(Some(chain())).await;
    let Outcome::Placed { challenge: Some(challenge), .. } = outcome else { panic!("{outcome:?}") };
    assert_eq!(challenge.method, Method::TlsAlpn01, "the only type on offer");
    let orders = fixture.orders.lock();
    assert!(orders.len() == 2 && orders[0]["replaces"].as_str().unwrap().ends_with(".AIc"), "{orders:?}");
}

#[tokio::test]
async fn the_renewal_window_is_that_of_the_ca() {
    let Fixture { vault, account, .. } = fixture(|path, _| {
        assert!(path.starts_with("/window/") && path.ends_with(".AIc"), "{path}");
        let window = json!({ "start": "2030-01-01T00:00:00Z", "end": "2030-01-03T00:00:00Z" });
        (200, "Retry-After: 21600\r\n", json!({ "suggestedWindow": window }))
    })
    .await;
    let outcome = run(&vault, &Connections::default(), Task::FetchWindow { account, chain: chain() }).await;
    let Outcome::Window { window: Some((start, end)), wait: Some(wait) } = outcome else { panic!("{outcome:?}") };
    assert_eq!((Ok(start), end.since(start).as_secs()), ("2030-01-01T00:00:00Z".parse(), 2 * 86_400));
    assert!((21_000..=21_600).contains(&wait.as_secs()));
}
