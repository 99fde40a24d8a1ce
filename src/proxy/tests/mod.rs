//! A whole proxy on real sockets. The tests play the node, the clients and the instances.

mod backends;
mod checks;
mod http1;
mod http2;
mod options;
mod tls;

use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use narun_core::ids::{InstanceId, RunId, ServiceName};
use narun_core::secret_value::SecretValue;
use narun_core::traffic::{
    Action, Backend, FromProxy, Keys, LocalPorts, Place, Port, Protocol, Route, RouteStatistics, Status, Table,
    ToProxy, Upstream, socket,
};
use narun_identity::Identity;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::control;
use crate::stream::Stream;

/// A deadline that only a failing test reaches.
const WAIT_MAX: Duration = Duration::from_secs(30);

const SEED: [u8; 32] = [7; 32];

const GET: &str = "GET / HTTP/1.1\r\nHost: a.test\r\n\r\n";
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_MAX, future).await.expect("the deadline has passed")
}

async fn eventually(mut condition: impl FnMut() -> bool) {
    soon(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

fn web() -> ServiceName {
    "web".parse().unwrap()
}

/// A plain route to the service `web`.
pub(crate) fn route(host: &str, path: &str) -> Route {
    Route {
        host: host.into(),
        path: path.into(),
        methods: Vec::new(),
        tls: false,
        service: Some(web()),
        action: Action::Forward { port: Port::Named("http".into()), strips_prefix: false, protocol: Protocol::Auto },
        body_bytes_max: None,
        idle_seconds: 300,
        options: Default::default(),
        veiled: None,
    }
}

fn backend(index: u8, address: SocketAddr) -> Backend {
    Backend {
        is_starting: false,
        instance: InstanceId { service: web(), index: index.into() },
        run: RunId([index; 16]),
        place: Place::Local(LocalPorts { named: [("http".into(), address)].into(), ..LocalPorts::default() }),
        is_draining: false,
    }
}

/// A port that refuses connections until its socket listens.
fn closed_port() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Write::write(&mut *self.0.lock(), bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Routes `a.test` to one instance.
struct Proxy {
    http: SocketAddr,
    https: SocketAddr,
    instance: TcpListener,
    table: Table,
    control: UnixStream,
    log: Log,
    stop: CancellationToken,
    task: JoinHandle<()>,
    folder: tempfile::TempDir,
}

impl Proxy {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("control");
        let [http, https] = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let (http_address, https_address) = (http.local_addr().unwrap(), https.local_addr().unwrap());
        let sockets = [(socket::HTTP.to_owned(), http.into()), (socket::HTTPS.to_owned(), https.into())].into();
        let (log, stop) = (Log::default(), CancellationToken::new());
        let listener = UnixListener::bind(&path).unwrap();
        let key = Identity::from_seed(&SecretValue::new(SEED.to_vec())).unwrap().key();
        let (dir, output, stopped) = (folder.path().to_owned(), log.clone(), stop.clone().cancelled_owned());
        let serving = async move { crate::serve(key, listener, sockets, &dir, 1_024, output, stopped).await };
        let instance = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let upstream = Upstream {
            backends: vec![backend(0, instance.local_addr().unwrap())],
            hold_seconds: 60,
            checked: Some(vec![Port::Named("http".into())]),
            is_overdue: false,
        };
        let mut proxy = Self {
            http: http_address,
            https: https_address,
            instance,
            table: Table {
                routes: vec![route("a.test", "/")],
                services: [(web(), upstream)].into(),
                ..Table::default()
            },
            task: tokio::spawn(async { serving.await.unwrap() }),
            control: UnixStream::connect(path).await.unwrap(),
            log,
            stop,
            folder,
        };
        proxy.control.write_all(&SEED).await.unwrap();
        // A message of a newer node is skipped.
        control::write(&mut proxy.control, (99, ["unknown"])).await.unwrap();
        control::write(&mut proxy.control, ToProxy::Keys(Box::default())).await.unwrap();
        proxy.edit(|_| {}).await;
        proxy
    }

    async fn receive(&mut self) -> FromProxy {
        minicbor::decode(soon(control::read(&mut self.control)).await.unwrap().expose()).unwrap()
    }

    async fn status(&mut self) -> Status {
        let FromProxy::Status(status) = self.receive().await else { panic!("expected a status") };
        status
    }

    /// Sends a message, and returns the last status before the reply to a request for statistics that follows it.
    async fn apply(&mut self, message: ToProxy) -> Status {
        control::write(&mut self.control, message).await.unwrap();
        control::write(&mut self.control, ToProxy::Statistics).await.unwrap();
        let mut last = self.status().await;
        while let FromProxy::Status(status) = self.receive().await {
            last = status;
        }
        last
    }

    async fn edit(&mut self, change: impl FnOnce(&mut Table)) -> Status {
        change(&mut self.table);
        self.apply(ToProxy::Table(Box::new(self.table.clone().veiled()))).await
    }

    async fn edit_service(&mut self, change: impl FnOnce(&mut Upstream)) -> Status {
        self.edit(|table| change(table.services.get_mut(&web()).unwrap())).await
    }

    async fn set_keys(&mut self, keys: Keys) -> Status {
        self.apply(ToProxy::Keys(Box::new(keys))).await
    }

    async fn status_with(&mut self, is_wanted: impl Fn(&Status) -> bool) -> Status {
        let mut status = self.edit(|_| {}).await;
        while !is_wanted(&status) {
            status = self.status().await;
        }
        status
    }

    async fn statistics(&mut self) -> RouteStatistics {
        control::write(&mut self.control, ToProxy::Statistics).await.unwrap();
        loop {
            if let FromProxy::Statistics(mut routes) = self.receive().await {
                return routes.remove(0);
            }
        }
    }

    /// A new client connection that has sent `text`.
    async fn client(&self, text: &str) -> Wire {
        let mut client = Wire(Stream::tcp(TcpStream::connect(self.http).await.unwrap()));
        client.send(text).await;
        client
    }

    /// The instance's side of the next connection.
    async fn accept(&self) -> Wire {
        Wire::accept(&self.instance).await
    }

    async fn logged(&self, wanted: &str) -> String {
        let text = || String::from_utf8(self.log.0.lock().clone()).unwrap();
        eventually(|| text().contains(wanted)).await;
        text()
    }
}

/// One end of a connection, as text.
struct Wire(Stream);

impl Wire {
    async fn accept(listener: &TcpListener) -> Self {
        Self(Stream::tcp(soon(listener.accept()).await.unwrap().0))
    }

    async fn send(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.unwrap();
    }

    /// Reads up to and including `end`.
    async fn until(&mut self, end: &str) -> String {
        let mut text = String::new();
        while !text.ends_with(end) {
            let byte = soon(self.0.read_u8()).await.unwrap_or_else(|error| panic!("{error} after {text:?}"));
            text.push(byte.into());
        }
        text
    }

    async fn head(&mut self) -> String {
        self.until("\r\n\r\n").await
    }

    /// Reads a head, and returns its status.
    async fn status(&mut self) -> u16 {
        self.head().await[9..12].parse().unwrap()
    }

    /// Reads a request without a body, responds with [`OK`], and returns the request.
    async fn serve(&mut self) -> String {
        let head = self.head().await;
        self.send(OK).await;
        head
    }

    /// Reads the response [`OK`], and returns its head.
    async fn ok(&mut self) -> String {
        let response = self.until("\r\n\r\nok").await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        response
    }

    /// Reads until the connection ends.
    async fn rest(&mut self) -> String {
        let mut bytes = Vec::new();
        let _ = soon(self.0.read_to_end(&mut bytes)).await;
        String::from_utf8(bytes).unwrap()
    }
}

#[tokio::test]
async fn only_the_node_controls_the_proxy() {
    let proxy = Proxy::start().await;
    let mut intruder = UnixStream::connect(proxy.folder.path().join("control")).await.unwrap();
    let mut bytes = vec![8; SEED.len()];
    control::write(&mut bytes, ToProxy::Table(Box::default())).await.unwrap();
    intruder.write_all(&bytes).await.unwrap();
    assert!(soon(control::read(&mut intruder)).await.is_err());

    let mut client = proxy.client(GET).await;
    proxy.accept().await.serve().await;
    client.ok().await;
}

#[tokio::test]
async fn no_request_reaches_the_port_of_the_api_while_the_node_is_down() {
    let mut proxy = Proxy::start().await;
    let action = Action::Api(proxy.instance.local_addr().unwrap());
    proxy.edit(|table| table.routes = vec![Route { service: None, action, ..route("a.test", "/") }]).await;
    let mut client = proxy.client(GET).await;
    proxy.accept().await.serve().await;
    client.ok().await;

    proxy.control.shutdown().await.unwrap();
    soon(proxy.control.read_to_end(&mut Vec::new())).await.unwrap();
    assert_eq!(proxy.client(GET).await.status().await, 502);
    assert_eq!(proxy.accept().await.rest().await, "");
}
